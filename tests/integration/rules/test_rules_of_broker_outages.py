"""Without the broker, the beats still release each kind of run, and the workers pull it from PostgreSQL."""

import pytest


@pytest.fixture
def outage(system):
    with system.broker.outage():
        yield


def outcomes(runs):
    return [(run["state"], run["attempt"]) for run in runs]


def test_a_retry_starts_without_the_broker(system, outage):
    task = system.create(target="debug.fail", args=[1], retry={"max_attempts": 2, "backoff": 1})
    assert outcomes(system.ended(task)) == [("succeeded", 2)]


def test_limited_runs_start_without_the_broker(system, outage):
    system.call("PUT", "/limits/one", json={"concurrency": 1})
    tasks = [system.create(limit="one") for _ in range(2)]
    assert outcomes(system.ended(*tasks)) == [("succeeded", 1)] * 2


@pytest.mark.thorough
def test_a_held_run_starts_without_the_broker(system, outage):
    system.worker.durations["debug.echo"] = 3
    task = system.create(schedule={"type": "interval", "every": 2}, overlap="queue")
    system.run_until(lambda: outcomes(system.runs(task)).count(("succeeded", 1)) >= 2, within=20)


@pytest.mark.thorough
def test_a_manual_run_and_its_downstream_task_start_without_the_broker(system, outage):
    first = system.create(schedule={"type": "once", "in": 3600})
    second = system.create(schedule={"type": "after", "task": first["id"]})
    system.post(f"/tasks/{first['id']}/run")
    assert outcomes(system.ended(first, second)) == [("succeeded", 1)] * 2


@pytest.mark.thorough
def test_a_run_follows_its_task_to_another_target_without_the_broker(system, outage):
    task = system.create(target="debug.fail", args=[1], schedule={"type": "once", "in": 3600})
    system.post(f"/tasks/{task['id']}/run")
    system.patch(f"/tasks/{task['id']}", target="debug.echo")
    assert outcomes(system.ended(task)) == [("succeeded", 1)]


@pytest.mark.thorough
def test_a_run_of_an_app_occupies_no_limit_while_it_cannot_be_sent(system):
    system.add_app()
    system.call("PUT", "/limits/one", json={"concurrency": 1})
    with system.broker.outage():
        of_app = system.create(target="shop.note", args=["late", 0], limit="one", priority=9)
        assert outcomes(system.ended(system.create(limit="one"))) == [("succeeded", 1)]
    assert outcomes(system.ended(of_app)) == [("succeeded", 1)]


@pytest.mark.thorough
def test_the_slots_of_an_app_do_not_pile_up_if_the_broker_fails_soon_after_the_start_of_the_workers(system):
    system.add_app()
    task = system.create(target="shop.note", args=["often", 0], schedule={"type": "interval", "every": 2})
    system.run_for(3)
    with system.broker.outage():
        system.run_for(20)
        runs = system.runs(task)
    assert len([run for run in runs if run["waits_for"] == "run"]) <= 2
    assert len([run for run in runs if run["reason"] == "overlap"]) >= 6
