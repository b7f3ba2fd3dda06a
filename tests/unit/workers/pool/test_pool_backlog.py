"""How the free places of a worker are shared among the lines of a backlog."""

from collections import Counter
from datetime import UTC, datetime, timedelta

from app.dispatch import batching
from app.dispatch.places import PoolBounds, PoolPlaces
from app.dispatch.sweep import MAX_COUNT, Line, Share
from workers.pool.backlog import Backlog

NOW = datetime(2026, 6, 1, tzinfo=UTC)


def line(target, priority=5, runs=MAX_COUNT, queue="default"):
    return Line(queue, target, "", priority, NOW, NOW, runs, None)


def choose(lines, count, size=1, busy=(), backlog=None):
    backlog = backlog or Backlog()
    backlog.lines = [each._replace(duration=timedelta(seconds=batching.MAX_DURATION / size)) for each in lines]
    processes = count + len(busy)
    pool = PoolPlaces(PoolBounds(minimum=processes, maximum=processes), [(line(name).key, 0) for name in busy], 0)
    given = [key for key, own in pool.assign(backlog.wanted(), 0).items() for _ in own]
    return {each.target: share for each, share in backlog.share(given).items()}


def places(lines, count, **options):
    return Counter({target: share.places for target, share in choose(lines, count, **options).items()})


def test_each_of_the_ten_priorities_goes_before_the_lower_ones():
    lines = [line(str(priority), priority, runs=1) for priority in range(10)]
    for count in range(1, 11):
        assert sorted(places(lines, count)) == [str(priority) for priority in range(10 - count, 10)]


def test_a_long_line_leaves_nothing_to_a_lower_priority_and_a_short_one_leaves_the_rest():
    assert places([line("low", 4), line("high", 6)], 50) == {"high": 50}
    assert places([line("low", 4), line("high", 6, runs=11)], 8, size=5) == {"high": 3, "low": 5}


def test_targets_get_equal_numbers_of_processes_however_long_their_runs_take():
    assert places([line("slow"), line("quick")], 5, busy=["slow"] * 3) == {"slow": 1, "quick": 4}


def test_targets_take_turns_at_a_single_place():
    backlog, lines = Backlog(), [line("a"), line("b"), line("c")]
    assert [target for _ in range(6) for target in places(lines, 1, backlog=backlog)] == list("abcabc")


def test_half_of_the_places_go_to_the_newest_runs_even_one_place_at_a_time():
    backlog, flood = Backlog(), line("flood")
    assert choose([flood], 6, size=20, backlog=backlog) == {"flood": Share(6, newest=3, size=20)}
    assert [choose([flood], 1, backlog=backlog)["flood"].newest for _ in range(4)] == [0, 1, 0, 1]
