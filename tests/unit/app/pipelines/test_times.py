"""Which slot of an input belongs to the period of a wait."""

from datetime import UTC, datetime, timedelta
from itertools import islice
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

from app.pipelines import times

BERLIN = "Europe/Berlin"
MONDAY = datetime(2090, 1, 2, 2, tzinfo=UTC)
HOUR = timedelta(hours=1)


def task(expression, zone="UTC"):
    schedule = {"type": "cron", "expression": expression, "timezone": zone}
    return SimpleNamespace(id=uuid4(), schedule=schedule, jitter=timedelta(0), calendar_days=None)


@pytest.mark.parametrize(
    ("wait", "awaited", "ahead", "hours"),
    [
        ("0 2 * * *", "30 2 * * *", None, 0.5),
        ("0 2 * * *", "0 8 * * *", None, 6),
        ("0 2 * * *", "1 8 * * *", None, 0),
        ("0 2 * * *", "0 1 * * *", None, 0),
        ("0 2 * * *", "0 17 * * *", None, 0),
        ("0 2 * * *", "30 2 * * 1-5", None, 0.5),
        ("0 2 * * *", "30 2 * * 1", None, 0),
        ("0 2 * * *", "30 * * * *", None, 0),
        ("0 2 * * *", "0 5-13 * * *", None, 0),
        ("0 * * * *", "15 * * * *", None, 0.25),
        ("0 * * * *", "20 * * * *", None, 0),
        ("0 2 2 * *", "0 2 5 * *", None, 0),
        ("0 2 * * *", "30 2 * * *", 0, 0),
        ("0 2 * * *", "0 20 * * *", 18, 18),
        ("0 2 * * *", "0 20 * * *", 17, 0),
        ("0 2 * * *", "30 2 * * 1", 1, 0.5),
        ("0 2 * * *", "0 2 * * *", 24, 0),
    ],
)
def test_a_wait_looks_ahead_to_an_input_that_is_due_shortly_after_it(wait, awaited, ahead, hours):
    time = times.looks_at(task(awaited), task(wait), MONDAY, None if ahead is None else ahead * HOUR)
    assert time == MONDAY + hours * HOUR


def test_a_wait_never_looks_ahead_in_its_own_chain():
    own = task("0 2,3 * * *")
    assert times.looks_at(own, own, MONDAY, 2 * HOUR) == MONDAY


@pytest.mark.parametrize(("minutes", "expected"), [(10, 30), (40, 40)])
def test_a_manual_run_looks_ahead_from_the_start_of_its_period(minutes, expected):
    at = MONDAY + timedelta(minutes=minutes, microseconds=1)
    time = times.looks_at(task("30 2 * * *"), task("0 2 * * *"), at, None)
    assert time.replace(microsecond=0) == MONDAY + timedelta(minutes=expected)


@pytest.mark.parametrize("month", [3, 10], ids=["23 hours", "25 hours"])
@pytest.mark.parametrize(
    ("awaited", "ahead"),
    [(task("30 2 * * *", BERLIN), None), (task("0 7 * * *", BERLIN), None), (task("0 10 * * *", BERLIN), 9 * HOUR)],
    ids=["in the changed hour", "six hours later", "with ahead"],
)
def test_each_wait_around_a_change_of_the_clocks_gets_the_input_of_its_day(month, awaited, ahead):
    wait, start = task("0 1 * * *", BERLIN), datetime(2090, month, 15, tzinfo=UTC)
    for slot in islice(times.timetable(wait, start).upcoming(start), 20):
        time = times.looks_at(awaited, wait, slot, ahead)
        assert time > slot
        assert time.astimezone(ZoneInfo(BERLIN)).date() == slot.astimezone(ZoneInfo(BERLIN)).date()
