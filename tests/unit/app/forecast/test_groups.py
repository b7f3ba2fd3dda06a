"""When groups of tasks are due. The slots must equal those of the tasks' timetables."""

import json
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from app import schedules
from app.forecast import calculation, groups
from app.forecast.groups import Group
from app.forecast.queue_model import BIN
from app.schedules import Cron, Interval, Rrule, Timetable

START = datetime(2026, 11, 24, 8, 17, tzinfo=UTC)
DAY = 86_400
SECOND = timedelta(seconds=1)
SOMEBODY = UUID(int=7)


def group(schedule=None, **changed):
    """Return a group of one task that is due once, at the start, with these changes."""
    defaults = {
        "queue": "default",
        "limit": None,
        "capacity": "most",
        "schedule": json.dumps(schedule or {"type": "once"}, sort_keys=True),
        "first": 0,
        "until": None,
        "remaining_slots": None,
        "jitter": 0,
        "skips_overlaps": False,
        "log2_seconds": 0,
        "tasks": 1,
        "known_durations": 1,
        "seconds": 0.1,
        "example": "a",
    }
    return Group(**defaults | changed)


def cron(expression, zone="UTC", **changed):
    return group({"type": "cron", "expression": expression, "timezone": zone}, **changed)


def every(interval, **changed):
    return group({"type": "interval", "every": interval}, **changed)


def rule(text, zone="UTC", **changed):
    return group({"type": "rrule", "rule": text, "timezone": zone}, **changed)


def due(group_, length=DAY):
    return list(groups.due(group_, START, length))


EXPRESSIONS = st.sampled_from(
    [
        "* * * * *",
        "*/7 * * * *",
        "0 9 * * *",
        "30 2 * * *",
        "15 */5 * * MON-FRI",
        "0 0 L * *",
        "5,35 1-3,22 1,24,25 * *",
        "0 12 * * TUE#4",
        "59 23 31 12 *",
        "@hourly",
        "0 6 13 * FRI",
    ]
)
ZONES = st.sampled_from(["UTC", "Europe/Paris", "America/New_York", "Asia/Kolkata", "Australia/Lord_Howe"])
STARTS = st.datetimes(datetime(2026, 1, 1), datetime(2027, 12, 1)).map(  # noqa: DTZ001
    lambda moment: moment.replace(second=0, microsecond=0, tzinfo=UTC)
)


@given(rule=EXPRESSIONS, zone=ZONES, start=STARTS, hours=st.integers(1, 50))
@settings(max_examples=80)
def test_slots_that_are_computed_in_bulk_equal_those_of_the_timetable(rule, zone, start, hours):
    schedule, end = Cron(expression=rule, timezone=zone), start + timedelta(hours=hours)
    expected = Timetable(task_id=SOMEBODY, schedule=schedule).between(start - timedelta(microseconds=1), end - SECOND)
    assert list(schedules.offsets(schedule, start, end)) == [(slot - start) // SECOND for slot in expected]


@pytest.mark.slow
@given(seconds=st.sampled_from([1, 7, 60, 61.5, 300, 3599, 90_000]), ago=st.integers(0, 90_000))
@settings(max_examples=60)
def test_an_interval_continues_from_its_next_slot(seconds, ago):
    anchored = Interval(every=timedelta(seconds=seconds), anchor=START - timedelta(seconds=ago))
    table = Timetable(task_id=SOMEBODY, schedule=anchored)
    end = START + timedelta(days=1) - SECOND
    expected = [int((slot - START) // SECOND) for slot in table.between(START - timedelta(microseconds=1), end)]
    if not expected:
        return
    # the next slot is given in whole seconds, so later ones may differ by a second
    slots = due(every(seconds, first=expected[0]))
    assert len(slots) in {len(expected), len(expected) + 1}
    assert all(abs(one - other) <= 1 for one, other in zip(slots, expected, strict=False))


@pytest.mark.parametrize(
    "text",
    ["FREQ=DAILY", "FREQ=WEEKLY;BYDAY=TU,WE", "FREQ=HOURLY;INTERVAL=5", "FREQ=DAILY;BYHOUR=9,12,18;BYMINUTE=0,30"],
)
def test_a_rule_continues_from_its_next_slot(text):
    schedule = Rrule(rule=text, starts=START - timedelta(days=9, seconds=11), timezone="Europe/Paris")
    table = Timetable(task_id=SOMEBODY, schedule=schedule)
    expected = [(slot - START) // SECOND for slot in table.between(START, START + timedelta(days=1) - SECOND)]
    assert due(rule(text, "Europe/Paris", first=expected[0])) == expected


def test_a_slot_just_before_the_start_does_not_count_but_the_following_ones_do():
    assert due(every(600, first=-20)) == list(range(580, DAY, 600))
    assert due(every(DAY, first=-60)) == [DAY - 60]
    assert due(rule("FREQ=HOURLY", first=-1)) == list(range(3599, DAY, 3600))
    assert due(rule("FREQ=DAILY", first=-20)) == [DAY - 20]
    assert due(rule("FREQ=WEEKLY", first=-20)) == []
    assert due(group(first=-20)) == [0], "a run that is overdue starts as soon as possible"


def test_end_dates_and_maximum_runs_end_a_task():
    assert due(every(600, until=1800)) == [0, 600, 1200, 1800]
    assert due(every(600, remaining_slots=2)) == [0, 600]
    assert due(cron("*/10 * * * *", until=1800)) == [180, 780, 1380]
    assert due(cron("*/10 * * * *", remaining_slots=2)) == [180, 780]
    assert due(cron("*/10 * * * *", first=80_000))[0] == 80_580


def test_slots_during_an_earlier_run_are_skipped_unless_runs_may_overlap():
    assert due(every(60, seconds=150.0, skips_overlaps=True), 3600) == list(range(0, 3600, 180))
    assert len(due(every(60, seconds=150.0), 3600)) == 60
    assert due(cron("*/10 * * * *", seconds=1300.0, skips_overlaps=True), 3600) == [180, 1980]


def test_jitter_spreads_tasks_but_not_past_their_next_slot():
    hourly = cron("0 * * * *", jitter=600, tasks=300)
    shifts = list(groups.jitter_shifts(hourly, due(hourly)))
    assert sum(tasks for tasks, _ in shifts) == 300
    assert [shift for _, shift in shifts] == list(range(0, 600, 10))
    often = cron("*/5 * * * *", jitter=3600, tasks=7)
    assert max(shift for _, shift in groups.jitter_shifts(often, due(often))) < 300


def test_the_load_contains_each_run_once():
    groups_ = [every(60, first=1, tasks=3, seconds=2.0), cron("0 * * * *", jitter=600, tasks=300)]
    loads, missing = calculation.load(groups_, START, 60)
    assert missing == 0
    [load] = loads.values()
    assert sum(load.runs) == 3 * 60 + 300
    assert load.runs[0] == 3
    assert sum(load.runs[minute * 60 // BIN] for minute in range(60)) >= 3 * 60
    assert sum(load.work) == pytest.approx(3 * 60 * 2 + 300 * 0.1, rel=0.05)


def test_tasks_are_counted_as_skipped_once_time_is_over(monkeypatch):
    monkeypatch.setattr(calculation, "TIMEOUT_SECONDS", -1)
    assert calculation.load([cron("* * * * *", tasks=4)], START, 60) == ({}, 4)
