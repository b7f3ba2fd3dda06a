"""Behind decorators, a call has an obstacle exactly if it fails. None is rejected."""

import functools
import logging
from typing import Annotated
from uuid import uuid4

import pytest
from celery import Celery, Task
from pydantic import Field, validate_call

from app.monitoring import offers
from app.obstacles import rules
from app.schemas import signatures
from punctual.execution.signatures import describe_task

CALLS = [
    ([], {}),
    ([], {"day": 1}),
    ([], {"date": 1}),
    ([], {"day": 1, "tenant": 2}),
    ([], {"db": 1, "day": 2}),
    ([1, 2, 3, 4], {}),
]


def passing(*first):
    def decorate(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            logging.getLogger(__name__).debug("%s: %s %s", function.__name__, args, kwargs)
            return function(*first, *args, **kwargs)

        return wrapper

    return decorate


def by_keyword(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, db=1, **kwargs)

    return wrapper


def editing(function, name="db"):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        kwargs.pop("tenant", None)
        kwargs[name] = 1
        return function(*args, **kwargs)

    return wrapper


def with_tenant(function):
    @functools.wraps(function)
    def wrapper(*args, tenant=None, **kwargs):
        return function(tenant, *args, **kwargs)

    return wrapper


def updating(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        kwargs.update({"db": 1})
        return function(*args, **kwargs)

    return wrapper


def delegating(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        if "db" in kwargs:
            return function(*args, **kwargs)
        return functools.partial(function, db=1)(*args, **kwargs)

    return wrapper


def repeating(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        if "db" not in kwargs:
            return [wrapper(*args, db=each, **kwargs) for each in (1, 2)]
        return function(*args, **kwargs)

    return wrapper


class Injecting(Task):
    def __call__(self, *args, **kwargs):
        return self.run(1, *args, **kwargs)


def plain(day: int): ...
def stored(db, day): ...
def defaulted(*, db: Annotated[int, Field(default=1)], day: int = Field(gt=0)): ...
def aliased(date: Annotated[int, Field(alias="day")]): ...


def register(function, options):
    return Celery(set_as_current=False).task(name="job", shared=False, lazy=False, **options)(function)


def judge(task, args, kwargs):
    parameters = describe_task(task)[1]
    assert signatures.find_errors("job", parameters, args, kwargs) == {}
    offer = offers.Offer(targets=offers.describe_targets([{"name": "job", "parameters": parameters}]))
    return rules.judge(rules.Call(uuid4(), "job", "default", "job", args, kwargs, {}, "punctual", {}, None), [offer])


@pytest.mark.parametrize(
    ("function", "options"),
    [
        (passing()(plain), {}),
        (passing()(passing("db")(stored)), {}),
        (passing()(stored), {"bind": True, "autoretry_for": (OSError,)}),
        (by_keyword(stored), {}),
        (editing(stored), {}),
        (with_tenant(stored), {}),
        (validate_call(plain), {}),
        (validate_call(defaulted), {}),
        (plain, {"pydantic": True}),
        (stored, {"pydantic": True, "bind": True}),
    ],
)
def test_a_decorated_call_has_an_obstacle_exactly_if_it_fails(function, options):
    task = register(function, options)
    for args, kwargs in CALLS:
        expected = []
        try:
            task.run(*args, **kwargs)
        except (TypeError, ValueError):
            expected = [rules.Obstacle]
        assert list(map(type, judge(task, args, kwargs))) == expected, (args, kwargs)


@pytest.mark.parametrize(
    ("function", "options"),
    [
        (updating(stored), {}),
        (delegating(stored), {}),
        (repeating(stored), {}),
        (passing()(stored), {"base": Injecting}),
        (validate_call(aliased), {}),
    ],
)
def test_arguments_that_change_in_an_unknown_way_cause_no_false_alarm(function, options):
    task = register(function, options)
    task(day=1)
    assert judge(task, [], {"day": 1}) == []
    assert all(isinstance(each, rules.Risk) for each in judge(task, [], {"tenant": 1}))
