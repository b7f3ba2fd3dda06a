"""Parsing and dumping schedules, intervals, bounds and jitter."""

import json
import re
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.stores import ROOT

from app import errors, schedules

NOW = datetime(2026, 11, 21, 8, tzinfo=UTC)
TASK = UUID("6f1b1d0e-5f3a-4c6f-9d2a-0c8f0f6f9a11")
SECOND = timedelta(seconds=1)
TICK = timedelta(microseconds=1)

VALID = [
    {"type": "now"},
    {"type": "once", "at": "2026-12-24T18:00:00+01:00"},
    {"type": "cron", "expression": "0 9 * * MON-FRI", "timezone": "Europe/Paris"},
    {"type": "cron", "expression": "@daily"},
    {"type": "cron", "expression": "*/5 * * * *", "timezone": "America/New_York"},
    {"type": "interval", "every": 90},
    {"type": "interval", "every": 1.25, "anchor": "2026-01-01T00:00:00.5Z"},
    {
        "type": "rrule",
        "rule": "FREQ=MONTHLY;BYDAY=-1FR",
        "starts": "2026-01-01T09:00:00+01:00",
        "timezone": "Europe/Paris",
    },
    {"type": "rrule", "rule": "FREQ=HOURLY;INTERVAL=7", "starts": "2026-01-01T09:00:00Z"},
    {"type": "rrule", "rule": "FREQ=DAILY;COUNT=400", "starts": "2026-11-01T09:00:00Z"},
]
RECURRING = VALID[2:]


def parse(**fields):
    return schedules.parse(fields, now=NOW)


def table(fields, **bounds):
    return schedules.Timetable(task_id=TASK, schedule=schedules.parse(fields, now=NOW), **bounds)


def problems(**fields):
    with pytest.raises(errors.Invalid) as refused:
        parse(**fields)
    return refused.value.errors


@pytest.mark.parametrize("fields", VALID, ids=str)
def test_a_dumped_schedule_is_parsed_to_the_same_schedule(fields):
    schedule = schedules.parse(fields, now=NOW)
    written = json.loads(json.dumps(schedules.dump(schedule)))
    assert schedules.parse(written, now=NOW + timedelta(days=400)) == schedule


def test_times_are_dumped_in_utc_with_z():
    assert schedules.dump(parse(type="once", at="2026-12-24T18:00:00+01:00"))["at"] == "2026-12-24T17:00:00Z"


def test_now_and_the_default_anchor_are_fixed_when_the_schedule_is_parsed():
    assert schedules.dump(parse(type="now")) == {"type": "now", "at": "2026-11-21T08:00:00Z"}
    assert schedules.dump(parse(type="interval", every=60))["anchor"] == "2026-11-21T08:00:00Z"


@pytest.mark.parametrize(("seconds", "at"), [(1800, "08:30:00Z"), (0, "08:00:00Z"), (1.25, "08:00:01.250000Z")])
def test_a_one_time_schedule_given_in_seconds_counts_from_the_request(seconds, at):
    assert schedules.dump(parse(type="once", **{"in": seconds})) == {"type": "once", "at": f"2026-11-21T{at}"}


@pytest.mark.parametrize(
    ("fields", "field", "words"),
    [
        ({}, "type", "one of now, once, cron, interval, rrule"),
        ({"type": "cro"}, "type", "one of"),
        ({"type": ["now"]}, "type", "one of"),
        ({"type": "once"}, "at", "required"),
        ({"type": "once", "at": "2026-12-24T18:00:00"}, "at", "no offset"),
        ({"type": "once", "at": "tomorrow"}, "at", "Must be a time"),
        ({"type": "once", "at": "2026-02-30T00:00:00Z"}, "at", "does not exist"),
        ({"type": "once", "at": "9999-12-31T23:59:59-12:00"}, "at", "Must lie in the years"),
        ({"type": "once", "at": 1790000000}, "at", "Must be a time"),
        ({"type": "once", "in": -1}, "in", "0 to"),
        ({"type": "once", "in": "soon"}, "in", "number of seconds"),
        ({"type": "once", "in": 10**12}, "in", "0 to"),
        ({"type": "once", "in": 5, "at": "2026-12-24T18:00:00Z"}, "in", "either"),
        ({"type": "cron", "expression": "0 0 * * *", "in": 5}, "in", "Unknown field."),
        ({"type": "once", "at": "2026-12-24T18:00:00Z", "timezone": "UTC"}, "timezone", "Unknown field."),
        ({"type": "cron"}, "expression", "required"),
        ({"type": "cron", "expression": ["* * * * *"]}, "expression", "not a text"),
        ({"type": "cron", "expression": "*" * 10_000}, "expression", "255"),
        ({"type": "cron", "expression": "0 0 * * *\0"}, "expression", "cannot be read"),
        ({"type": "cron", "expression": "0 22-2 * * *"}, "expression", "write 22-23,0-2"),
        ({"type": "cron", "expression": "0 0 1 11-2 *"}, "expression", "write 11-12,1-2"),
        ({"type": "cron", "expression": "0 0 * * *", "timezone": "Mars/Olympus"}, "timezone", "not known"),
        ({"type": "cron", "expression": "0 0 * * *", "timezone": "../etc/passwd"}, "timezone", "not known"),
        ({"type": "cron", "expression": "0 0 * * *", "timezone": "localtime"}, "timezone", "not known"),
        ({"type": "cron", "expression": "0 0 * * *", "timezone": ["UTC"]}, "timezone", "not known"),
        ({"type": "interval"}, "every", "required"),
        ({"type": "interval", "every": True}, "every", "number"),
        ({"type": "interval", "every": "soon"}, "every", "number"),
        ({"type": "interval", "every": 0.5}, "every", "1 to"),
        ({"type": "interval", "every": 10**400}, "every", "1 to"),
        ({"type": "interval", "every": float("nan")}, "every", "1 to"),
        ({"type": "interval", "every": float("inf")}, "every", "1 to"),
        ({"type": "interval", "every": 1.0001}, "every", "three decimals"),
        ({"type": "interval", "every": 60, "anchor": "noon"}, "anchor", "Must be a time"),
        ({"type": "rrule", "rule": "FREQ=DAILY"}, "starts", "required"),
        ({"type": "rrule", "rule": "X" * 2000, "starts": "2026-01-01T00:00:00Z"}, "rule", "1,000"),
    ],
)
def test_an_error_names_the_field_and_the_problem(fields, field, words):
    (sentence,) = problems(**fields)[field]
    assert words in sentence


def test_all_invalid_fields_are_reported_together():
    result = problems(type="cron", expression="nonsense", timezone=5, colour="red")
    assert set(result) == {"expression", "timezone", "colour"}


any_json = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=6,
)
TIMES = [
    "2026-01-01T00:00:00Z",
    "0001-01-01T00:00:00+23:59",
    "9999-12-31T23:59:59Z",
    "2026-01-01T24:00:00Z",
]
TEXTS = ["now", "interval", "UTC", "Asia", "", "* * * * *", "0 0 29 2 *", "@x", "FREQ=DAILY"]
plausible_values = st.sampled_from([*TEXTS, *TIMES, 10**30, -1, 1.5])
names = st.sampled_from(["type", "at", "expression", "timezone", "every", "anchor", "rule", "starts"])
kind = st.sampled_from(["now", "once", "cron", "interval", "rrule"])
objects = st.builds(
    lambda of, rest: {**rest, "type": of},
    kind | any_json,
    st.dictionaries(names | st.text(max_size=5), plausible_values | any_json, max_size=6),
)
cron_like = st.text("0123456789*/,-#LW@ MONSUJA", max_size=25) | st.lists(
    st.text("0123456789*/,-#LW", min_size=1, max_size=4), min_size=5, max_size=5
).map(" ".join)
NAMES = "FREQ INTERVAL COUNT UNTIL WKST BYDAY BYMONTH BYMONTHDAY BYYEARDAY BYHOUR BYSETPOS BYWEEKNO"
VALUES = "DAILY YEARLY MONTHLY HOURLY SECONDLY MO 1MO -5SU 1 2 31 -1 20270101 0 99 +3 1,2 999999 5,"
rule_part = st.tuples(st.sampled_from(NAMES.split()), st.sampled_from(VALUES.split())).map("=".join)
rule_like = st.lists(rule_part, max_size=5).map(lambda parts: ";".join(["FREQ=YEARLY", *parts]))


def try_parse(fields):
    try:
        return schedules.parse(fields, now=NOW), {}
    except errors.Invalid as exc:
        return None, exc.errors


def check_schedule(fields):
    """Check that a schedule is rejected with an error, or that all functions accept it."""
    schedule, errors_by_field = try_parse(fields)
    if schedule is None:
        assert errors_by_field
        assert all(isinstance(name, str) and sentences for name, sentences in errors_by_field.items())
        return
    timetable = schedules.Timetable(task_id=TASK, schedule=schedule, jitter=SECOND)
    assert schedules.describe(schedule)
    assert isinstance(schedules.warnings(timetable, now=NOW), list)
    assert schedules.parse(schedules.dump(schedule), now=NOW) == schedule
    slots = list(islice(timetable.upcoming(NOW), 3))
    assert slots == sorted(set(slots))


@settings(max_examples=200)
@given(data=objects)
def test_any_json_is_parsed_or_rejected_with_the_names_of_fields(data):
    check_schedule(data)


@settings(max_examples=200)
@given(text=cron_like)
def test_any_cron_expression_is_parsed_or_rejected(text):
    check_schedule({"type": "cron", "expression": text, "timezone": "Europe/Paris"})


@settings(max_examples=200)
@given(text=rule_like)
def test_any_rule_is_parsed_or_rejected(text):
    check_schedule({"type": "rrule", "rule": text, "starts": "2026-03-01T02:30:00+01:00", "timezone": "Europe/Paris"})


def test_a_value_that_is_not_an_object_is_rejected():
    for data in (None, [], "now", 5):
        with pytest.raises(errors.Invalid):
            schedules.parse(data, now=NOW)


def test_a_one_time_slot_in_the_past_still_exists():
    at = datetime(2026, 12, 24, 17, tzinfo=UTC)
    timetable = table({"type": "once", "at": "2026-12-24T18:00:00+01:00"})
    assert timetable.next_after(at - 9999 * timedelta(days=1)) == at
    assert timetable.next_after(at - TICK) == at
    assert timetable.next_after(at) is None


def test_an_interval_does_not_drift():
    anchor = datetime(2026, 1, 1, tzinfo=UTC)
    timetable = table({"type": "interval", "every": 1.1, "anchor": "2026-01-01T00:00:00Z"})
    slots = list(islice(timetable.upcoming(anchor - TICK), 10_001))
    assert slots == [anchor + k * timedelta(milliseconds=1100) for k in range(10_001)]


@settings(max_examples=200)
@given(millis=st.integers(1000, 10**10), micros=st.integers(-(10**15), 10**15))
def test_the_next_slot_of_an_interval_is_exact(millis, micros):
    every = timedelta(milliseconds=millis)
    timetable = table({"type": "interval", "every": millis / 1000})
    instant = NOW + timedelta(microseconds=micros)
    slot = timetable.next_after(instant)
    if slot is not None:  # None: after the latest supported time
        assert slot > instant
        assert slot >= NOW
        assert slot == NOW or (slot - NOW) % every == timedelta(0)
        assert slot - every <= instant or slot == NOW


def test_slots_are_within_the_bounds_including_the_bounds_themselves():
    noon = datetime(2026, 11, 22, 12, tzinfo=UTC)
    fields = {"type": "cron", "expression": "0 * * * *"}
    timetable = table(fields, starts_at=noon, ends_at=noon + timedelta(hours=2))
    assert [slot.hour for slot in timetable.upcoming(NOW)] == [12, 13, 14]
    timetable = table(fields, starts_at=noon + SECOND, ends_at=noon + timedelta(hours=2) - SECOND)
    assert [slot.hour for slot in timetable.upcoming(NOW)] == [13]
    assert list(table(fields, ends_at=NOW - SECOND).upcoming(NOW)) == []


def test_the_earliest_and_latest_time_are_valid_bounds():
    first, last = datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)
    for fields in VALID:
        for jitter in (timedelta(0), timedelta(hours=1)):
            timetable = table(fields, starts_at=first, ends_at=last, jitter=jitter)
            assert timetable.next_after(first) is not None
            assert timetable.next_after(last) is None


@pytest.mark.parametrize("jitter", [0, 3600], ids="jitter {}".format)
@pytest.mark.parametrize("fields", RECURRING, ids=str)
def test_all_methods_of_a_timetable_return_the_same_slots(fields, jitter):
    timetable = table(fields, jitter=timedelta(seconds=jitter))
    slots = list(islice(timetable.upcoming(NOW), 60))
    assert slots == sorted(set(slots))
    assert list(timetable.between(NOW, slots[-1])) == slots
    assert list(timetable.between(slots[3], slots[7])) == slots[4:8]
    for before, after in pairwise(slots):
        assert timetable.next_after(before) == after
        assert timetable.next_after(after - TICK) == after
        assert timetable.next_after(before + (after - before) / 2) == after


@settings(max_examples=100)
@given(
    fields=st.sampled_from(
        [*RECURRING, {"type": "cron", "expression": "0,1,30 1-3 * * *", "timezone": "Europe/Paris"}]
    ),
    seconds=st.floats(0.001, 3600),
    task=st.uuids(),
    days=st.floats(0, 300),
)
def test_jitter_delays_a_slot_by_less_than_the_gap_to_the_next_one(fields, seconds, task, days):
    schedule = schedules.parse(fields, now=NOW)
    jitter = timedelta(seconds=seconds)
    without_jitter = schedules.Timetable(task_id=task, schedule=schedule)
    with_jitter = schedules.Timetable(task_id=task, schedule=schedule, jitter=jitter)
    start = NOW + timedelta(days=days)
    nominal_slots = list(islice(without_jitter.upcoming(start), 20))
    slots = list(islice(with_jitter.upcoming(nominal_slots[0] - TICK), 20))
    first = slots.index(next(slot for slot in slots if slot >= nominal_slots[0]))
    for (due, following), slot in zip(pairwise(nominal_slots), slots[first:], strict=False):
        offset = slot - due
        assert timedelta(0) <= offset < max(min(jitter, following - due), TICK)
        assert offset % timedelta(milliseconds=1) == timedelta(0)
        assert with_jitter.nominal(slot) == due


def test_jitter_is_the_same_in_every_process_and_differs_between_tasks():
    schedule = schedules.parse(VALID[2], now=NOW)
    slots = {
        schedules.Timetable(task_id=UUID(int=k), schedule=schedule, jitter=timedelta(hours=1)).next_after(NOW)
        for k in range(100)
    }
    assert len(slots) > 95
    timetable = table(VALID[2], jitter=timedelta(hours=1)).next_after(NOW)
    # must never change, because databases contain such slots
    assert timetable == datetime(2026, 11, 23, 8, 3, 55, 497000, tzinfo=UTC)


def test_the_last_slot_has_jitter_too_and_may_be_after_the_end():
    ends_at = datetime(2026, 11, 23, 8, tzinfo=UTC)
    timetable = table(VALID[2], ends_at=ends_at, jitter=timedelta(hours=1))
    (slot,) = timetable.upcoming(NOW)
    assert slot > ends_at
    one_time_slot = table(VALID[1], jitter=timedelta(hours=1)).next_after(NOW)
    assert timedelta(0) < one_time_slot - datetime(2026, 12, 24, 17, tzinfo=UTC) < timedelta(hours=1)


def test_the_examples_in_the_documentation_are_valid():
    page = (ROOT / "docs/reference/schedules.md").read_text()
    examples = [json.loads(example) for example in re.findall(r'`(\{".*?\})`', page)]
    assert {example["type"] for example in examples} == {"now", "once", "cron", "interval", "rrule", "after", "manual"}
    for example in examples:
        check_schedule(example)
        assert try_parse(example)[0] is not None
