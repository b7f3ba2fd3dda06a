"""How the free places of a worker are shared among the lines of a backlog."""

from collections import Counter
from datetime import UTC, datetime

from app.dispatch.shares import Shares
from app.dispatch.sweep import MAX_COUNT, Line, Share

NOW = datetime(2026, 6, 1, tzinfo=UTC)


def line(target, priority=5, runs=MAX_COUNT, queue="default"):
    return Line(queue, target, "", priority, NOW, NOW, runs, None)


def places(lines, count, size=1, busy=(), shares=None):
    chosen = (shares or Shares()).choose(lines, count, lambda _: size, busy)
    return Counter({each.target: share.places for each, share in chosen.items()})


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
    shares, lines = Shares(), [line("a"), line("b"), line("c")]
    assert [target for _ in range(6) for target in places(lines, 1, shares=shares)] == list("abcabc")


def test_half_of_the_places_go_to_the_newest_runs_even_one_place_at_a_time():
    shares, flood = Shares(), line("flood")
    assert shares.choose([flood], 6, lambda _: 20) == {flood: Share(6, newest=3, size=20)}
    assert [shares.choose([flood], 1, lambda _: 1)[flood].newest for _ in range(4)] == [0, 1, 0, 1]
