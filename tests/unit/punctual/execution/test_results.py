"""The JSON that a downstream task receives for a result, from Punctual's workers and from connected apps."""

import enum
import json
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import date, timedelta
from decimal import Decimal
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType, SimpleNamespace
from uuid import UUID

import attrs
import numpy as np
import pydantic
import pytest
from django.db.models import QuerySet
from django.utils.functional import SimpleLazyObject, lazystr

from punctual.celery.shared import reports
from workers.attempt import outcomes

SECRET = "hunter2-hunter2"
DAY = date(2090, 1, 2)
Color = enum.Enum("Color", {"RED": "red"})


@dataclass
class Export:
    file: object
    token: str = field(default=SECRET, repr=False)


@dataclass(repr=False)
class SignedExport(Export):
    key: str = SECRET


@attrs.define
class Order:
    number: int
    token: str = attrs.field(default=SECRET, repr=False)
    card: str = attrs.field(default=SECRET, repr=lambda _: "***")


class User(pydantic.BaseModel):
    born: date = DAY
    password: pydantic.SecretStr = pydantic.SecretStr(SECRET)
    token: str = pydantic.Field(SECRET, repr=False)
    key: str = pydantic.Field(SECRET, exclude=True)


class Location:
    def __fspath__(self):
        return b"/a"


class Broken:
    def __repr__(self):
        raise RuntimeError


def masked(base, *args):
    return type("Masked", (base,), {"__repr__": lambda _: "***"})(*args)


def received(value):
    """Return a value as it arrives. Check that both executors agree, and that the rest of the result is intact."""
    result = {"value": value, "rows": 3}
    stored = json.loads(outcomes.encode_result(result), parse_constant=pytest.fail)
    assert stored == reports.result(result)
    assert stored["rows"] == 3
    return stored["value"]


FORMS = {
    "path": (Path("/a"), "/a"),
    "path-like": (Location(), "/a"),
    "released": ([DAY, Decimal("1.10"), (1,), b"a", {1: 2}], ["2090-01-02", "1.10", [1], "b'a'", {"1": 2}]),
    "scalars": ([np.int64(6), np.True_, np.float32(0.5), np.longdouble(2), np.str_("a")], [6, True, 0.5, 2.0, "a"]),
    "arrays": ([np.array([[1, np.nan]]), np.array(6)], [[[1.0, "nan"]], 6]),
    "long array": (np.arange(5000), list(range(5000))),
    "masked array": (np.ma.array([1, 2], mask=[0, 1]), [1, None]),
    "times": (np.array([DAY], "datetime64[ns]"), ["2090-01-02T00:00:00.000000000"]),
    "durations": ([timedelta(minutes=1), np.timedelta64(10**9, "ns")], [60.0, 1.0]),
    "enum": (Color.RED, "red"),
    "address": (ip_address("127.0.0.1"), "127.0.0.1"),
    "sets": ([{10, 9}, frozenset({1, "a"})], [[9, 10], ["a", 1]]),
    "collections": ([deque([1]), {"a": 1}.keys(), MappingProxyType({"a": 1})], [[1], ["a"], {"a": 1}]),
    "namespace": (SimpleNamespace(a=OrderedDict(b=1)), {"a": {"b": 1}}),
    "dataclass": (Export(Path("/a")), {"file": "/a"}),
    "inherited repr": (SignedExport(1), {"file": 1}),
    "attrs": (Order(1), {"number": 1, "card": "***"}),
    "pydantic": (User(), {"born": "2090-01-02", "password": "SecretStr('**********')"}),
    "root model": (pydantic.RootModel([1]), [1]),
    "own repr": ([masked(Export, SECRET), masked(User), masked(set, [SECRET]), masked(Location)], ["***"] * 4),
    "own repr inside": (Export([masked(str, SECRET), masked(dict, {1: SECRET})]), {"file": ["***"] * 2}),
    "not finite": ([float("nan"), np.float64("-inf"), np.float32("inf")], ["nan", "-inf", "inf"]),
    "keys": ({(1, "a"): 1, DAY: 2, np.int64(3): 3, None: 4}, {'[1, "a"]': 1, "2090-01-02": 2, "3": 3, "null": 4}),
    "UUID key": ({UUID(int=0): 1}, {str(UUID(int=0)): 1}),
    "colliding keys": ({Path("a"): 1, "a": 2, "a (2)": 3}, {"a (3)": 1, "a": 2, "a (2)": 3}),
    "failing repr": (Broken(), "<Broken, which cannot be converted to text>"),
    "huge integer": (10**5000, "<int, which cannot be converted to text>"),
}


@pytest.mark.parametrize("name", FORMS)
def test_a_value_arrives_as_data_also_beside_a_key_that_json_lacks(name):
    value, expected = FORMS[name]
    assert json.dumps(received(value)) == json.dumps(expected)
    assert received({DAY: value}) == {"2090-01-02": expected}


def test_a_cycle_is_cut_but_a_repeated_value_is_not():
    shared = [1]
    cycle = [shared, shared]
    cycle.append(cycle)
    assert received(cycle) == [[1], [1], "<list, which contains itself>"]


def test_a_dense_graph_is_reported_as_truncated():
    nodes = [[] for _ in range(30)]
    for node in nodes:
        node.extend(nodes)
    assert reports.result(nodes)["truncated"]


def test_only_the_deep_part_of_a_result_is_cut():
    value = []
    for _ in range(100_000):
        value = [value]
    assert "nested too deeply" in str(received(value))


@pytest.mark.parametrize("shape", [(10_000,), (10**6, 10**6), (10**12, 0)])
def test_an_array_that_does_not_fit_stays_a_summary(shape):
    array = np.broadcast_to(1 / 3, shape)
    assert received([array, np.arange(2)]) == [repr(array), [0, 1]]


def test_lazy_values_are_not_evaluated():
    rows = iter([1])
    lazy = [rows, SimpleLazyObject(pytest.fail), QuerySet()]
    assert received(Export(lazy))["file"][2] == "<QuerySet, which was not evaluated>"
    assert list(rows) == [1]


def test_a_lazy_translation_is_text_without_quotes():
    assert received([lazystr("hello")]) == ["hello"]


def test_a_url_of_pydantic_is_text():
    assert received([pydantic.HttpUrl("https://example.com/a")]) == ["https://example.com/a"]
