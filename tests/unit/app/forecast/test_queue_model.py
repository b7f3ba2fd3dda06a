"""The queue model: results that can be computed by hand, and properties that always hold."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from app.forecast import queue_model, simulation, stages
from app.forecast.queue_model import BIN, PER_MINUTE, Kind, Load, Pool
from app.forecast.simulation import START_TOLERANCE

MINUTES = 10
ALL = range(MINUTES * PER_MINUTE)


def loads(*due, queue="default"):
    """Return the load of runs. Each item has the second at which runs are due, their number, and their duration."""
    loads_by_key = {}
    for second, runs, seconds in due:
        log2_seconds = round(math.log2(max(seconds, 1)))
        load = loads_by_key.setdefault(Kind(queue, log2_seconds), Load(len(ALL)))
        load.runs[second // BIN] += runs
        load.work[second // BIN] += runs * seconds
    return loads_by_key


def pool(processes, *queues):
    return Pool(queues=frozenset(queues or {"default"}), processes=processes)


def simulate(loads, pools, external=()):
    return queue_model.simulate(stages.of(loads, pools, external), ALL)


def waits(processes, *due):
    return simulate(loads(*due), [pool(processes)])["default"]


def test_the_last_run_of_a_burst_waits_for_all_others():
    result = waits(4, (120, 40, 2.0))
    assert result.longest[2] == 9 * 2.0
    assert result.late[2] == 16  # each process starts its seventh run after 12 s


def test_long_runs_delay_the_runs_of_later_minutes():
    result = waits(2, (0, 2, 130.0), (60, 5, 0.1))
    assert result.longest[0] == 0
    assert result.longest[1] == pytest.approx(70, abs=1)


def test_one_free_process_is_enough_for_short_runs():
    assert waits(3, (0, 2, 130.0), (60, 5, 0.1)).longest[1] == 0


def test_a_backlog_continues_in_the_next_minutes():
    result = waits(1, (0, 1, 100.0), (60, 1, 5.0), (120, 1, 5.0))
    assert result.longest[1] == pytest.approx(40, abs=0.1)
    assert result.longest[2] == 0


def test_runs_that_are_due_one_after_the_other_do_not_wait():
    """Sixty runs of 2 s in a minute need two processes. If all are due at once, some wait for half a minute."""
    assert waits(4, *((second, 1, 2.0) for second in range(60))).longest[0] == 0
    assert waits(4, (0, 60, 2.0)).longest[0] > 20


def test_many_short_runs_share_the_processes():
    assert waits(2, (0, 30_000, 0.001)).longest[0] == pytest.approx(15, abs=1)


def test_a_very_long_backlog_is_computed_quickly_and_its_middle_waits_longest():
    result = waits(2, *((minute * 60, 100_000, 30.0) for minute in range(MINUTES)))
    assert result.longest.index(max(result.longest)) in {4, 5}
    assert max(result.longest) == pytest.approx(MINUTES * 100_000 * 30 / 2, rel=0.01)


@pytest.mark.parametrize("seconds", [1.0, 0.01])
def test_a_run_that_is_due_during_a_flood_is_not_late(seconds):
    result = waits(4, (0, 1000, 1.0), (60, 1, seconds))
    assert (result.longest[:2], result.late[1]) == ([pytest.approx(250, abs=2), 0], 0)


def test_a_permanent_overload_is_estimated_after_a_bounded_number_of_steps(monkeypatch):
    monkeypatch.setattr(simulation, "MAX_STEPS", 20)
    result = waits(2, *((minute * 60, 240, 1.0) for minute in range(MINUTES)))
    assert (result.longest[-1], result.late[-1]) == (pytest.approx(660, rel=0.03), 240)


def test_runs_without_a_worker_wait_forever_and_external_runs_never_wait():
    due = loads((60, 5, 1.0))
    assert simulate(due, [pool(4, "other")])["default"].longest[1] == math.inf
    assert simulate(due, [], {"default"})["default"].longest[1] == 0


def test_queues_delay_each_other_only_if_they_share_processes():
    queue_loads = loads((0, 40, 30.0), queue="a") | loads((10, 1, 0.1), queue="b") | loads((10, 1, 0.1), queue="c")
    result = simulate(queue_loads, [pool(2, "a", "b"), pool(1, "c")])
    assert result["b"].longest[0] > START_TOLERANCE
    assert result["c"].longest[0] == 0


def test_a_queue_with_its_own_worker_does_not_wait_for_others():
    queue_loads = loads((0, 40, 5.0), queue="a") | loads((10, 1, 0.1), queue="b")
    result = simulate(queue_loads, [pool(2, "a", "b"), pool(1, "b")])
    assert result["a"].longest[0] > START_TOLERANCE
    assert result["b"].longest[0] == 0


@pytest.mark.parametrize(("runs", "seconds"), [(40, 2.0), (100, 3.0), (7, 60.0), (3000, 0.4)])
def test_processes_needed_is_the_smallest_sufficient_number(runs, seconds):
    needed = queue_model.processes_needed(loads((120, runs, seconds)), [pool(2)], "default", ALL)
    assert waits(needed, (120, runs, seconds)).longest[2] <= START_TOLERANCE
    assert waits(needed - 1, (120, runs, seconds)).longest[2] > START_TOLERANCE


DUE = st.tuples(
    st.integers(0, MINUTES * 60 - 1), st.integers(1, 400), st.sampled_from([0.01, 0.3, 2.0, 6.0, 30.0, 200.0])
)


@given(due=DUE, processes=st.integers(1, 40), more=st.integers(1, 40))
@settings(max_examples=60)
def test_more_processes_never_increase_the_waits_of_a_burst(due, processes, more):
    """With several bursts they may, because a run can then be in the middle of a backlog instead of at its end."""
    assert max(waits(processes + more, due).longest) <= max(waits(processes, due).longest)


@given(due=st.lists(DUE, min_size=1, max_size=12), processes=st.integers(1, 40))
@settings(max_examples=60)
def test_no_process_is_idle_while_a_run_waits(due, processes):
    work = sum(runs * seconds for _, runs, seconds in due)
    assert max(waits(processes, *due).longest) <= work / processes + 1


@given(due=st.lists(DUE, min_size=1, max_size=12), processes=st.integers(1, 20))
@settings(max_examples=60)
def test_a_minute_has_late_runs_exactly_if_its_longest_wait_is_too_long(due, processes):
    result = waits(processes, *due)
    for minute in range(MINUTES):
        run_count = sum(runs for second, runs, _ in due if second // 60 == minute)
        assert result.late[minute] <= run_count * 1.001 + 0.01
        if result.late[minute]:
            assert result.longest[minute] > START_TOLERANCE - 1


@pytest.mark.parametrize("steps", range(6))
@pytest.mark.parametrize("long_runs", [[], [(300, 3, 3000.0)]])
def test_the_estimate_after_many_steps_makes_no_timely_run_late(monkeypatch, steps, long_runs):
    due = [*((minute * 60, 60, 1.0) for minute in range(MINUTES)), *long_runs]
    assert not any(waits(16, *due).late)
    monkeypatch.setattr(simulation, "MAX_STEPS", steps)
    assert not any(waits(16, *due).late)


def test_runs_of_another_app_need_no_process_although_a_worker_names_their_queue():
    due = loads((0, 4, 30.0)) | loads((10, 5, 0.0), queue="app")
    assert queue_model.processes_needed(due, [pool(2, "default", "app")], "default", ALL) == 4


def test_the_search_for_enough_processes_leaves_an_overload_at_its_first_late_run():
    played = simulation.Simulation([simulation.Supply(queues=frozenset({"default"}), minimum=2, maximum=2)])
    line = simulation.Line(queue="default", resource="", priority=5)
    assert not played.is_timely([simulation.Due(slot, line, 1000, 1.0) for slot in range(0, 900, 60)], "default")
    assert played.steps < 10
