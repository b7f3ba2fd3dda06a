"""Seeded floods of computing, waiting and hanging work, played against the rule for places in simulated time."""

import random

import pytest
from support.simulated_places import STEP, TIMEOUT, Loop, Pool, Run, function, host

from app.dispatch.places import LONG_RUN
from app.monitoring import bottlenecks
from workers.pool import sizing

BOUND = 2.0
DEFAULT_TIMEOUT = 300.0
SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 20))]


def late(runs):
    return [run for run in runs if run.started is None or run.started - run.due > BOUND]


def flood(count, target, seconds, due=0, **fields):
    return [Run(function(target), due, seconds, **fields) for _ in range(count)]


@pytest.mark.parametrize("seed", SEEDS)
def test_another_target_and_a_higher_priority_get_a_process_in_any_flood(seed):
    choose = random.Random(seed)
    runs = []
    for number in range(choose.randint(1, 8)):
        line, due = function(f"flood {number}", choose.randint(0, 8)), choose.uniform(0, 20)
        seconds, computes = choose.choice([0.5, 3, 60, 3600]), choose.random() < 0.5
        limit = choose.choice([None, None, 5, 300])
        runs += [Run(line, due, seconds, computes, limit) for _ in range(choose.choice([2, 30, 1000]))]
    others = []
    for due in range(1, 65, 7):
        others.append(Run(function("other", choose.randint(0, 9)), due, 0.1, limit=choose.choice([None, 100])))
        others.append(Run(choose.choice(runs).line._replace(priority=9), due, 0.1))
    pool = Pool(choose.choice([1, 2, 8])).play(runs + others, 70)
    assert late(others) == []
    assert pool.peak <= sizing.MAX_PROCESSES


@pytest.mark.parametrize("seed", SEEDS)
def test_a_healthy_host_another_target_and_a_higher_priority_get_a_place_in_any_flood(seed):
    choose = random.Random(seed)
    runs = []
    for number in range(choose.randint(1, 3)):
        hosts, priority = choose.choice([1, 4, 60, 1300, 5000]), choose.randint(0, 8)
        due, spread, limit = choose.uniform(8, 15), choose.choice([0, 0, 25]), choose.choice([None, None, 50, 2000])
        lines = [host(f"{number}.{index % hosts}", priority) for index in range(max(hosts, 1500))]
        runs += [Run(line, due + spread * choose.random(), TIMEOUT, limit=limit) for line in lines]
    if choose.random() < 0.5:
        runs += flood(2000, "coroutine", 3600, due=choose.uniform(8, 15))
    others = []
    for due in range(0, 50, 7):
        others.append(Run(host("healthy", choose.randint(0, 8)), due, 1.5, limit=choose.choice([None, 100])))
        others.append(Run(host(f"new {due}", 9), due, 0.1))
        others.append(Run(function(f"other {due}", choose.randint(0, 8)), due, 0.1))
        others.append(Run(function("coroutine", 9), due, 0.1))
    loop = Loop().play(runs + others, 52)
    assert late(others) == []
    assert loop.peak <= 1250


def test_a_later_call_gets_a_place_although_all_hanging_hosts_have_answered_last_time():
    runs = [Run(host(number), due, seconds) for number in range(2000) for due, seconds in [(0, 0.1), (10, TIMEOUT)]]
    later = [Run(host(f"new {number}"), 12, 0.1) for number in range(20)]
    Loop().play(runs + later, 15)
    assert late(later) == []


def test_a_host_that_has_timed_out_no_longer_counts_as_answering():
    runs = [Run(host("good"), 0, 5), Run(host("bad"), 0, 0.1), Run(host("bad"), 1, TIMEOUT)]
    assert list(Loop().play(runs, 60).places.answering) == ["host good"]


@pytest.mark.parametrize("computing", [2, 30])
def test_functions_that_wait_start_beside_those_that_compute(computing):
    waiting = flood(40, "mail", 3, due=60)
    Pool().play(flood(computing, "video", 3600, computes=True) + waiting, 65)
    assert late(waiting) == []


@pytest.mark.parametrize("cores", [2, 8])
@pytest.mark.parametrize("targets", [1, 2])
def test_short_functions_that_compute_get_one_process_per_core(cores, targets):
    runs = [run for target in range(targets) for run in flood(200, str(target), 1, computes=True)]
    pool = Pool(cores).play(runs, 20)
    assert (pool.peak, pool.places.bottleneck) == (cores, bottlenecks.PROCESSORS)


def test_long_functions_that_compute_start_beside_each_other_but_keep_no_process_of_others():
    long = flood(30, "video", 3600, computes=True)
    others = [Run(function("other"), due, 0.1) for due in range(50, 90, 3)]
    pool = Pool().play(long + others, 100)
    assert long[2].started <= LONG_RUN + STEP
    assert len(pool.running) == sizing.BASE_PROCESSES


def reports(priority_of=lambda _: 5):
    return [Run(function(f"report {number}", priority_of(number)), 5, 25, computes=True) for number in range(30)]


@pytest.mark.parametrize("cores", [2, *(pytest.param(cores, marks=pytest.mark.slow) for cores in (3, 4, 8, 32))])
@pytest.mark.parametrize("priorities", [1, 2, 10])
@pytest.mark.parametrize("last_time", ["unknown", "computed", "ended at once"])
def test_thirty_reports_that_compute_end_within_the_default_timeout(cores, priorities, last_time):
    runs = reports(lambda number: number % priorities)
    pool = Pool(cores)
    for run in runs:
        if last_time == "computed":
            pool.loads.add(run.line.target, 1.0, 0)
        if last_time == "ended at once":
            pool.short_targets.add(run.line.target)
    pool.play(runs, 400)
    assert max(run.ended - run.started for run in runs) < DEFAULT_TIMEOUT


@pytest.mark.parametrize("cores", [2, *(pytest.param(cores, marks=pytest.mark.slow) for cores in (1, 8))])
@pytest.mark.parametrize("load", [None, 1.0])
@pytest.mark.parametrize("long_urgent_runs", [0, 1])
def test_a_higher_priority_starts_beside_thirty_reports(cores, load, long_urgent_runs):
    long = [Run(function("long", 9), 10, 3600, computes=True)] * long_urgent_runs
    urgent = [Run(function(f"urgent {due}", 9), due, 0.01, computes=True) for due in range(5, 200, 13)]
    pool = Pool(cores)
    if load:
        pool.loads.by_target.update({run.line.target: load for run in urgent})
    pool.play(reports() + long + urgent, 200)
    assert late(urgent) == []


def test_a_function_that_was_short_last_time_starts_beside_thirty_reports_of_its_priority():
    ticks = [Run(function("tick"), due, 0.01, computes=True) for due in range(200)]
    Pool().play(reports() + ticks, 201)
    assert late(ticks) == []


def test_dozens_of_targets_that_compute_keep_no_process_of_functions_that_wait():
    runs = [Run(function(str(number)), 5, 10, computes=True) for number in range(70)]
    others = [*flood(1, "mail", 1), *flood(20, "mail", 1, due=20), Run(function("new", 9), 20, 0.1)]
    pool = Pool().play(runs + others, 30)
    assert (len(pool.running), late(others)) == (sizing.BASE_PROCESSES + pool.cores, [])


def test_a_flood_leaves_the_last_process_that_fits_into_the_memory():
    other = flood(1, "other", 0.1, due=5)
    pool = Pool(affordable=20).play(flood(100, "mail", 60) + other, 10)
    assert (late(other), pool.peak, pool.places.bottleneck) == ([], 20, bottlenecks.MEMORY)


@pytest.mark.parametrize("bounds", [{"maximum": 20, "is_configured": True}, {"affordable": 3}])
def test_one_target_may_use_all_of_a_configured_maximum_and_of_a_small_memory(bounds):
    assert Pool(**bounds).play(flood(100, "mail", 60), 5).peak == next(iter(bounds.values()))


def test_functions_that_compute_may_use_a_configured_minimum():
    assert Pool(minimum=6).play(flood(100, "video", 0.5, computes=True), 5).peak == 6
