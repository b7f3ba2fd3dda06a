"""Which runs of an event loop get a place, and whether they are claimed by key or pulled."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from app.dispatch.places import LoopPlaces
from app.dispatch.sweep import MAX_COUNT, Line, Share
from app.messages import ASYNC_CANARY, LineKey, RunKey
from workers.event_loop import demand as demands
from workers.event_loop.demand import Demand
from workers.event_loop.parent.offers import Division, Rank

NOW = datetime(2026, 11, 24, tzinfo=UTC)


@pytest.fixture
def answer_times():
    return {}


@pytest.fixture
def places(answer_times):
    return LoopPlaces(1250, lambda _, starts: 500 - len(starts), answer_times.get)


@pytest.fixture
def demand(places):
    return Demand(places)


def line(host, priority=5):
    return LineKey("default", "http.request", host, priority)


def keys(host, count, priority=5):
    return [RunKey(uuid4(), NOW, 1, NOW, line(host, priority)) for _ in range(count)]


def arrive(places, host, count, now=0.0):
    return places.assign({line(host): count}, now).get(line(host), [])


def use_up_ordinary_places(places):
    arrive(places, "hanging 1", 500)
    arrive(places, "hanging 2", 500)


@pytest.mark.parametrize("hosts", [1, 4, 20, 40])
def test_hanging_hosts_leave_places_for_a_healthy_one(places, hosts):
    for host in range(hosts):
        arrive(places, f"hanging {host}", 1000)
    first = arrive(places, "healthy", 20, 2.0)
    for place in first:
        places.release(place, 2.1)
    assert len(first) + len(arrive(places, "healthy", 20 - len(first), 2.1) if len(first) < 20 else []) >= 10


def test_hosts_get_equal_shares_and_the_higher_priority_goes_first(places):
    given = places.assign({line("low", 0): 900, line("a"): 900, line("b"): 900, line("urgent", 9): 400}, 0.0)
    counts = {key.resource: len(each) for key, each in given.items()}
    assert (counts["urgent"], counts["a"], counts["b"]) == (400, 300, 300)
    assert counts["low"] < 15


def serve(demand, turns):
    """Let lines that never end take turns, and return the line of each start."""
    started = []
    for _ in range(turns):
        turn = demand.next_turn(0.0)
        demand.end_turn(turn, {key: len(places) for key, places in turn.places.items()})
        for key, places in turn.places.items():
            started += [key] * len(places)
            for place in places:
                demand.places.release(place, 0.0)
    return started


def test_of_more_hosts_than_places_the_oldest_and_the_newest_go_first_and_all_get_turns():
    demand = Demand(LoopPlaces(4, lambda *_: 1, lambda _: None))
    for number in range(100):
        demand.offer(line(str(number)), MAX_COUNT)
    started = [key.resource for key in serve(demand, 25)]
    assert (set(started[:4]), len(set(started))) == ({"0", "1", "98", "99"}, 100)


def test_two_queues_take_turns_at_the_only_place_of_their_host():
    demand = Demand(LoopPlaces(1250, lambda _, starts: 1 - len(starts), lambda _: None))
    for queue in ("default", "reports"):
        demand.offer(line("host")._replace(queue=queue), MAX_COUNT)
    assert Counter(key.queue for key in serve(demand, 10)) == {"default": 5, "reports": 5}


def test_a_pull_has_a_bounded_number_of_lines_and_the_others_keep_no_place(demand, places):
    for number in range(300):
        demand.offer(line(str(number)), 1)
    turn = demand.next_turn(0.0)
    assert (len(turn.shares), places.free) == (demands.MAX_PULLED, 1250 - 2 * demands.MAX_PULLED)


def test_a_canary_without_a_place_keeps_its_message():
    demand = Demand(LoopPlaces(1, lambda *_: 1, lambda _: None))
    [place] = arrive(demand.places, "host", 1)
    canary = RunKey(uuid4(), NOW, 1, NOW, LineKey("default", ASYNC_CANARY, "", 5))
    demand.add([canary])
    assert demand.next_turn(0.0) is None
    demand.offer(canary.line, 1)
    demand.places.release(place, 1.0)
    assert demand.next_turn(1.0).keys == [canary]


@pytest.mark.parametrize(("answer_time", "is_quick"), [(0.1, True), (4.0, False), (None, False)])
def test_a_host_is_judged_by_its_own_time_and_not_by_the_delay_of_the_loop(places, answer_times, answer_time, is_quick):
    [place] = arrive(places, "host", 1)
    use_up_ordinary_places(places)
    answer_times["host"] = answer_time
    places.release(place, 5.0)
    assert (len(arrive(places, "host", 500, 5.0)) > 50) is is_quick


def test_a_run_that_did_not_start_does_not_make_a_slow_host_quick(places):
    [slow] = arrive(places, "host", 1)
    use_up_ordinary_places(places)
    places.release(slow, 5.0)
    [dropped] = arrive(places, "host", 1, 5.0)
    places.withdraw(dropped)
    assert len(arrive(places, "host", 500, 5.0)) < 15


def test_unused_hosts_are_forgotten(places):
    [place] = arrive(places, "once", 1)
    arrive(places, "hanging", 1)
    places.release(place, 1.0)
    places.forget_unused(60.0)
    assert (list(places.starts), places.last_runs) == (["hanging"], {})


def test_runs_without_a_place_are_pulled_from_both_ends_as_places_become_free(demand, places):
    named = keys("host", 600)
    demand.add(named)
    first = demand.next_turn(0.0)
    assert (first.keys, first.shares) == (named[:500], {})
    demand.end_turn(first, {})
    assert demand.next_turn(0.0) is None
    shares = []
    for count in (6, 1, 1):
        for _ in range(count):
            places.release(first.places[line("host")].pop(), 30.0)
        turn = demand.next_turn(30.0)
        demand.end_turn(turn, {line("host"): count})
        shares.append(turn.shares[line("host")])
    assert shares == [Share(6, newest=3), Share(1, newest=0), Share(1, newest=1)]


def test_a_message_does_not_overtake_the_backlog_of_its_line_but_that_of_another_host(demand):
    demand.offer(line("busy"), MAX_COUNT)
    fresh = keys("other", 1)
    demand.add(keys("busy", 1) + fresh)
    turn = demand.next_turn(0.0)
    assert (turn.keys, list(turn.shares)) == (fresh, [line("busy")])


def test_a_line_is_forgotten_once_a_pull_leaves_a_place_unused(demand):
    demand.offer(line("host"), 3)
    turn = demand.next_turn(0.0)
    assert turn.shares[line("host")].places == 4
    demand.end_turn(turn, {line("host"): 4})
    demand.end_turn(demand.next_turn(0.0), {line("host"): 1})
    assert not demand


def test_a_run_that_is_named_while_its_line_is_found_empty_is_not_forgotten(demand):
    demand.offer(line("host"), 1)
    turn = demand.next_turn(0.0)
    demand.add(keys("host", 1))
    demand.end_turn(turn, {})
    assert list(demand.next_turn(0.0).shares) == [line("host")]


def test_the_memory_is_bounded_while_a_claim_hangs(demand, monkeypatch):
    monkeypatch.setattr(demands, "MAX_KEYS", 10)
    monkeypatch.setattr(demands, "MAX_LINES", 20)
    for host in range(100):
        demand.add(keys(str(host), 5))
    assert (sum(map(len, demand.named.values())), len(demand.lines)) == (10, 20)
    demand.add(keys("urgent", 1, priority=9))
    assert next(iter(demand.next_turn(0.0).places)) == line("urgent", 9)


def offer_to_all(loops, lines):
    """Offer lines to six loops in three workers. Return how many of the loops then know each line."""
    for number, demand in enumerate(loops):
        division = Division()
        division.ranks = {"default": Rank(number // 2, 3)}
        for *key, runs, has_turn in division.for_loop(lines, Rank(number % 2, 2)):
            demand.offer(LineKey(*key), runs, has_turn=has_turn)
    return Counter(key for demand in loops for key in demand.lines)


def test_each_of_many_short_lines_is_left_to_one_loop_at_a_time_and_reaches_all(places):
    loops, seen = [Demand(places) for _ in range(6)], set()
    for second in range(60):
        found = [Line(*line(str(host)), NOW, NOW + timedelta(seconds=second), 1, None) for host in range(200)]
        assert offer_to_all(loops, found) == {each.key: 1 for each in found}
        seen |= loops[0].lines.keys()
    assert len(seen) == 200


@pytest.mark.parametrize(("hosts", "runs"), [(3, 1), (200, MAX_COUNT)])
def test_all_loops_pull_from_few_lines_and_from_long_ones(places, hosts, runs):
    found = [Line(*line(str(host)), NOW, NOW, runs, None) for host in range(hosts)]
    assert offer_to_all([Demand(places) for _ in range(6)], found) == {each.key: 6 for each in found}


def test_a_full_loop_pulls_out_of_turn_for_a_host_that_it_knows_to_answer(demand, places):
    places.release(*arrive(places, "healthy", 1), 0.1)
    places.assign({line(str(host)): 1 for host in range(2000)}, 1.0)
    for host in ("healthy", "unknown"):
        demand.offer(line(host), 1, has_turn=False)
    assert list(demand.next_turn(60.0).shares) == [line("healthy")]


@pytest.fixture
def narrow():
    """The demand of a loop that gives each host two places."""
    return Demand(LoopPlaces(100, lambda _, starts: 2 - len(starts), lambda _: None))


def take_turn(demand):
    turn = demand.next_turn(0.0)
    demand.end_turn(turn, {})
    for place in turn.places[line("host")]:
        demand.places.release(place, 0.0)
    return turn


def test_the_kept_runs_of_a_burst_are_claimed_by_key_before_their_line_is_pulled(narrow):
    burst = keys("host", 5)
    narrow.keep(burst)
    narrow.offer(line("host"), MAX_COUNT)
    assert [take_turn(narrow).keys for _ in range(3)] == [burst[:2], burst[2:4], burst[4:]]
    assert list(take_turn(narrow).shares) == [line("host")]
    assert not narrow


@pytest.mark.parametrize("add", [Demand.add, Demand.keep])
def test_a_newer_run_does_not_wait_behind_kept_runs(narrow, add):
    narrow.keep(keys("host", 5))
    add(narrow, [keys("host", 1)[0]._replace(slot=NOW + timedelta(seconds=1))])
    turn = take_turn(narrow)
    assert (turn.keys, turn.shares) == ([], {line("host"): Share(2, newest=1)})


def test_a_burst_does_not_overtake_the_backlog_of_its_line(narrow):
    narrow.offer(line("host"), MAX_COUNT)
    narrow.keep(keys("host", 5))
    assert (take_turn(narrow).keys, narrow.kept) == ([], {})


def test_the_rest_of_a_burst_is_left_to_pulls(narrow):
    narrow.keep(keys("host", 5))
    narrow.stop_keeping(NOW - timedelta(seconds=1))
    assert take_turn(narrow).keys
    narrow.stop_keeping(NOW)
    assert (list(take_turn(narrow).shares), narrow.kept) == ([line("host")], {})
