"""The forecast is within a quarter of the waits that the rule for places then causes."""

import pytest
from support.forecasting import NOON, add_worker_for_a_day, copy_task, get_forecast, set_duration
from support.simulated_places import Loop, Pool, Run, function, host

from app import db, forecast
from app.monitoring import bottlenecks
from workers.node import announcements
from workers.pool import durations
from workers.targets import debug, http

WORKER = {
    "most": 256,
    "cores": 2,
    "short_load": 2,
    "max_load": 16,
    "least": 2,
    "event_loops": 1,
    "places": 1000,
    "host_places": 500,
    "bounds": {"most": bottlenecks.POOL, "places": bottlenecks.PLACES},
}


@pytest.fixture
def add(register):
    """Return a function that adds equal tasks. Only the first of them has ever run."""
    announcements.announce_targets([debug.echo, debug.fail, http.request])

    def call(count, seconds, target="debug.echo", schedule=NOON, **fields):
        task = register(target=target, schedule=schedule, **fields)
        set_duration(task, seconds, runs=1, target=target)
        copy_task(task, count)

    return call


def check(client, executor, runs, advice):
    [period] = get_forecast(client)["late_periods"]
    executor.play(runs, 600)
    waits = [run.started - run.due for run in runs]
    expected = max(waits), sum(wait > 10 for wait in waits)
    assert (period["max_wait_seconds"], period["runs"]) == pytest.approx(expected, rel=0.25)
    assert period["advice"] == advice


def test_functions_that_wait(client, add):
    add_worker_for_a_day(2, **WORKER)
    add(700, 12)
    durations.store({"debug.echo": durations.Mean(12, 0.001, 0.0001)})
    check(client, Pool(), [Run(function("mail"), 0, 12) for _ in range(700)], bottlenecks.POOL)


@pytest.mark.parametrize(("count", "seconds"), [(60, 1), (40, 8), (30, 60), (12, 3600)])
def test_functions_that_compute_beside_others_that_wait(client, add, count, seconds):
    add_worker_for_a_day(2, **WORKER)
    add(count, seconds)
    add(40, 3, "debug.fail")
    durations.store(
        {"debug.echo": durations.Mean(seconds, float(seconds), 1.0), "debug.fail": durations.Mean(3, 0.001, 0.001)}
    )
    runs = [Run(function("video"), 0, seconds, computes=True) for _ in range(count)]
    runs += [Run(function("mail"), 0, 3) for _ in range(40)]
    check(client, Pool(), runs, bottlenecks.PROCESSORS)


def test_a_slow_host_among_many_quick_ones(client, add):
    add_worker_for_a_day(2, **WORKER)
    add(400, 20, "http.request", kwargs={"url": "https://slow.example/a"})
    add(350, 20, "http.request", args=["https://Slow.example?b"])
    runs = [Run(host("slow"), 0, 20) for _ in range(750)]
    for number in range(15):
        add(2, 0.1, "http.request", kwargs={"url": f"https://{number}.example/"})
        runs += [Run(host(number), 0, 0.1) for _ in range(2)]
    check(client, Loop(), runs, bottlenecks.HOST)


def test_a_higher_priority_is_not_late_behind_its_own_target(client, add):
    add_worker_for_a_day(4)
    add(100, 2)
    add(16, 2, priority=9)
    runs = [Run(function("mail", 9 if number < 16 else 5), 0, 2) for number in range(116)]
    check(client, Pool(minimum=4, maximum=4, is_configured=True), runs, bottlenecks.MAXIMUM)


def test_a_pool_needs_time_to_grow(client, add):
    add_worker_for_a_day(2, **WORKER, growth=10, cooldown=30)
    add(200, 60)
    [period] = get_forecast(client)["late_periods"]
    assert (period["max_wait_seconds"], period["runs"]) == (20, 98)


@pytest.mark.parametrize(("calls", "advice"), [(10_000, []), (100_000, [bottlenecks.PROCESSORS])])
def test_very_many_quick_calls_are_late_on_two_cores(add, calls, advice):
    add_worker_for_a_day(2, **WORKER | {"event_loops": 2, "places": 2000, "host_places": 1000})
    add(1, 0.01, "http.request", kwargs={"url": "https://quick.example/"})
    with db.transaction() as session:
        given = forecast.read(session, db.now(session))
    given.groups[0] = given.groups[0]._replace(tasks=calls)
    assert [period.advice for period in given.compute().late_periods] == advice


def test_quick_tasks_are_not_late_because_a_long_task_of_their_target_has_just_computed(client, add):
    add_worker_for_a_day(2, **WORKER)
    add(50, 0.1)
    durations.store({"debug.echo": durations.Mean(600, 600.0, 1.0)})
    assert get_forecast(client)["late_periods"] == []
