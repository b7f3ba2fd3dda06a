"""Signatures of targets, and the errors of arguments that do not match them."""

import functools
import inspect
import json

import pytest
from celery import Celery
from hypothesis import given
from hypothesis import strategies as st

from app.schemas import signatures
from punctual.execution.signatures import describe, describe_task


def charge(customer, amount: float, currency: "str" = "EUR", *, note=None):
    pass


def anything(*args, **kwargs):
    pass


def nothing():
    pass


def mixed(place, /, where, *rest, must, may=1):
    pass


def parameters(function):
    return describe(function)[1]


def test_a_signature_is_described_as_text_and_as_json():
    text, described = describe(charge)
    assert text == "(customer, amount: float, currency: 'str' = 'EUR', *, note=None)"
    assert json.loads(json.dumps(described)) == [
        {"name": "customer", "kind": "positional_or_keyword", "default": None, "annotation": None},
        {"name": "amount", "kind": "positional_or_keyword", "default": None, "annotation": "float"},
        {"name": "currency", "kind": "positional_or_keyword", "default": "'EUR'", "annotation": "str"},
        {"name": "note", "kind": "keyword_only", "default": "None", "annotation": None},
    ]


def test_the_kinds_of_parameters_are_those_of_python():
    assert {parameter["kind"] for function in (mixed, anything) for parameter in parameters(function)} == set(
        signatures.KINDS
    )


def with_connection(function):
    @functools.wraps(function)
    def call(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return call


def test_the_arguments_of_a_task_are_those_that_celery_accepts():
    app = Celery("shop", set_as_current=False)

    def sell(item):
        pass

    def sell_again(self, item):
        pass

    @with_connection
    def order(connection, item):
        pass

    bound = app.task(sell_again, bind=True)
    repeated = app.task(sell, name="repeated", autoretry_for=(OSError,))
    decorated = app.task(order)
    unchecked = app.task(sell, name="unchecked", typing=False)
    assert [describe_task(task)[0] for task in (bound, repeated, decorated, unchecked)] == [
        "(item)", "(item)", "(*args, **kwargs)", "(item)"
    ]  # fmt: skip
    assert signatures.find_errors("decorated", describe_task(decorated)[1], ["tea"], {}) == {}
    assert describe_task(unchecked)[1] is None


class FailingRepr:
    def __repr__(self):
        raise RuntimeError("no")


def test_a_function_whose_signature_python_cannot_read_has_unknown_parameters():
    assert describe(type) == ("(...)", None)
    assert describe(lambda a=FailingRepr(): a) == ("(...)", None)  # noqa: B008


@pytest.mark.parametrize(
    ("function", "args", "kwargs", "errors"),
    [
        (charge, [1, 2], {}, {}),
        (charge, [], {"customer": 1, "amount": 2, "note": "x"}, {}),
        (anything, [1, 2, 3], {"a": 1}, {}),
        (mixed, [1, 2, 3, 4], {"must": 1}, {}),
        (
            charge,
            [],
            {},
            {"kwargs": {"customer": ["charge requires this argument."], "amount": ["charge requires this argument."]}},
        ),
        (charge, [1], {}, {"kwargs": {"amount": ["charge requires this argument."]}}),
        (charge, [1, 2, "EUR", 4], {}, {"args": ["charge takes at most 3, but 4 are given."]}),
        (charge, [1, 2], {"customer": 3}, {"kwargs": {"customer": ["Given twice: args also contain it."]}}),
        (
            charge,
            [1, 2],
            {"curency": "USD"},
            {"kwargs": {"curency": ["charge has no such argument. Did you mean currency?"]}},
        ),
        (
            charge,
            [1, 2],
            {"zzz": 1},
            {"kwargs": {"zzz": ["charge has no such argument. It takes customer, amount, currency, note."]}},
        ),
        (nothing, [1], {}, {"args": ["nothing takes at most 0, but 1 are given."]}),
        (nothing, [], {"a": 1}, {"kwargs": {"a": ["nothing has no such argument."]}}),
        (
            mixed,
            [],
            {"where": 1},
            {"args": ["mixed requires place by position."], "kwargs": {"must": ["mixed requires this argument."]}},
        ),
        (
            mixed,
            [1],
            {"where": 1, "must": 1, "place": 1},
            {"kwargs": {"place": ["mixed has no such argument. It takes where, must, may."]}},
        ),
    ],
)
def test_errors_name_the_arguments_that_do_not_match(function, args, kwargs, errors):
    assert signatures.find_errors(function.__name__, parameters(function), args, kwargs) == errors


NAMES = ["customer", "amount", "currency", "note", "place", "where", "must", "may", "other"]


@given(
    function=st.sampled_from([charge, anything, nothing, mixed]),
    args=st.lists(st.none(), max_size=5),
    names=st.lists(st.sampled_from(NAMES), unique=True),
)
def test_arguments_match_exactly_if_python_could_bind_them(function, args, names):
    kwargs = dict.fromkeys(names)
    try:
        inspect.signature(function).bind(*args, **kwargs)
    except TypeError:
        can_bind = False
    else:
        can_bind = True
    assert (signatures.find_errors("t", parameters(function), args, kwargs) == {}) is can_bind
