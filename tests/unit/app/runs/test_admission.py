"""How many runs may start within a limit. This depends only on the state of the limit and the time."""

import random
from bisect import bisect_left
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from app.runs import admission

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def make_limit(**changed):
    defaults = {"concurrency": None, "per_second": None, "next_at": NOON, "paused_until": None, "running": 0}
    return SimpleNamespace(unstarted=0, **defaults | changed)


def starts(per_second, checks):
    """Return the times of all starts if the limit is checked at these times while runs wait."""
    limit, start_times = make_limit(per_second=per_second), []
    for now in checks:
        number = admission.free_places(limit, now)
        limit.next_at = admission.next_start(limit, now, number)
        start_times += [now] * number
    return start_times


@pytest.mark.parametrize("per_second", [0.5, 3, 50, 1000])
def test_no_second_has_over_10_percent_more_starts_than_permitted(per_second):
    rng = random.Random(1)
    now, checks = NOON, []
    while now < NOON + timedelta(seconds=20):
        now += timedelta(seconds=rng.choice([0.02, 0.04, 0.04, 0.09, 0.6]))
        checks.append(now)
    start_times = starts(per_second, checks)
    max_starts = max(bisect_left(start_times, at + timedelta(seconds=1)) - n for n, at in enumerate(start_times))
    assert max_starts <= per_second * 1.1 + 1


def test_regular_checks_use_the_whole_rate():
    seconds = starts(50, [NOON + timedelta(milliseconds=40 * n) for n in range(250)])
    assert 495 <= len(seconds) <= 505


@pytest.mark.parametrize(
    ("limit", "places"),
    [
        ({"concurrency": 20, "running": 15}, 5),
        ({"concurrency": 5, "running": 15}, 0),
        ({"concurrency": 3, "per_second": 1000, "next_at": NOON - timedelta(seconds=1)}, 3),
        ({"paused_until": NOON + timedelta(seconds=1)}, 0),
        ({"paused_until": NOON - timedelta(seconds=1)}, admission.BATCH),
        ({"next_at": None}, admission.BATCH),
    ],
)
def test_free_places_of_a_limit(limit, places):
    assert admission.free_places(make_limit(**limit), NOON) == places
