"""Which runs of an event loop get a place."""

from typing import NamedTuple

import pytest

from workers.event_loop.places import Places


class Ranked(NamedTuple):
    name: str
    priority: int


@pytest.fixture
def places():
    return Places(1250, lambda _, starts: 500 - len(starts), lambda run: getattr(run, "priority", 5))


def arrive(places, host, count, now=0.0):
    for _ in range(count):
        places.add(object(), host, now)
    return places.assign(now)


@pytest.mark.parametrize("hosts", [1, 4, 20, 40])
def test_hanging_hosts_leave_places_for_a_healthy_one(places, hosts):
    for host in range(hosts):
        arrive(places, f"hanging {host}", 1000)
    places.assign(2.0)
    first, overflow = arrive(places, "healthy", 20, 2.0)
    for run in first:
        places.release(run, "healthy", 2.1)
    assert (len(first) + len(places.assign(2.1)[0]) >= 10, overflow) == (True, [])


def test_only_the_runs_of_a_slow_host_overflow(places):
    assert [len(runs) for runs in arrive(places, "host", 600)] == [500, 0]
    assert [len(runs) for runs in places.assign(1.1)] == [0, 100]
    assert [len(runs) for runs in arrive(places, "host", 50, 1.2)] == [0, 50]


def test_no_more_runs_are_fetched_than_can_start(places):
    running, _ = arrive(places, "slow", 500)
    assert places.wanted({"slow": 5}, 2.0) == {}
    for run in running[:7]:
        places.release(run, "slow", 30.0)
    assert places.wanted({"slow": 5}, 30.0) == {"slow": 7}
    assert sum(places.wanted(dict.fromkeys(map(str, range(500)), 5), 30.0).values()) == places.free


def test_the_overflow_with_the_higher_priority_gets_the_free_places(places):
    wanted = places.wanted({"usual": 5, "low": 0, "urgent": 9}, 0.0)
    assert list(wanted) == ["urgent", "usual", "low"]
    assert wanted["urgent"] > wanted["low"]


def test_unused_hosts_are_forgotten(places):
    [run], _ = arrive(places, "once", 1)
    arrive(places, "hanging", 1)
    places.release(run, "once", 1.0)
    places.forget_unused(60.0)
    assert list(places.resources) == ["hanging"]


def test_recorded_runs_get_places_before_preloaded_slots(places):
    for number in range(600):
        places.add_preloaded(number, "host", until=6.0)
    places.add("recorded", "host", 0.0)
    assert places.assign(0.0) == (["recorded", *range(499)], [])


def test_preloaded_slots_get_places_by_priority(places):
    places.add("recorded", "host", 0.0)
    low, usual, high, also_high = Ranked("low", 1), Ranked("usual", 5), Ranked("high", 7), Ranked("also high", 7)
    for run in (low, high, usual, also_high):
        places.add_preloaded(run, "host", until=6.0)
    assert places.assign(0.0) == ([high, also_high, "recorded", usual, low], [])


def test_an_urgent_run_behind_a_low_one_precedes_preloaded_slots(places):
    low, urgent = Ranked("low", 1), Ranked("urgent", 9)
    places.add_preloaded("usual", "host", until=6.0)
    places.add(low, "host", 0.0)
    places.add(urgent, "host", 0.0)
    assert places.assign(0.0) == ([low, urgent, "usual"], [])


def test_preloaded_slots_leave_the_places_of_a_slow_host_to_its_overflow(places):
    [first, *_], _ = arrive(places, "host", 500)
    places.add_preloaded("newer", "host", until=9.0)
    assert places.wanted({"host": 5}, 2.0) == {}
    places.release(first, "host", 2.5)
    assert (places.assign(2.5), places.wanted({"host": 5}, 3.0)) == (([], []), {"host": 1})
    assert places.assign(6.0) == (["newer"], []), "the overflow is no longer offered"


def test_preloaded_slots_of_a_slow_host_do_not_overflow_but_expire(places):
    for number in range(502):
        places.add_preloaded(number, "host", until=6.0)
    places.assign(0.0)
    assert (places.assign(5.0), places.expire(5.0)) == (([], []), [])
    assert (places.expire(6.0), places.awaited) == ([500, 501], {})


def test_a_run_that_did_not_start_does_not_make_a_slow_host_quick(places):
    [slow], _ = arrive(places, "host", 1)
    places.release(slow, "host", 5.0)
    [dropped], _ = arrive(places, "host", 1, 5.0)
    places.withdraw(dropped, "host")
    assert [len(runs) for runs in arrive(places, "host", 501, 5.0)] == [500, 1]
