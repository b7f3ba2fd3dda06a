"""A task whose target only the workers of another queue have. Each part of the system must see that it cannot run."""

import pytest
from sqlalchemy import event
from support.obstacles import PAY, obstacles_of, payroll
from support.system import connected_app
from support.system.worker import TARGETS

from app import db, queries, shards
from app.models import StoredOffer
from app.runs import admission
from app.shards import sessions

EVERY_SECOND = {"type": "interval", "every": 1}


@pytest.fixture(autouse=True)
def _staff_workers(system):
    for shard in range(shards.count()):
        system.add_worker(queues=("staff",), targets=(*TARGETS, PAY), shard=shard)
    system.work()


def states(system, task):
    return [run["state"] for run in system.runs(task)]


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_misrouted_tasks_do_not_block_their_limit(system):
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    misrouted = payroll(system, schedule=EVERY_SECOND, overlap="allow", limit="crm", priority=9, shard=0)
    system.run_for(4)
    correct = system.create(limit="crm", shard=1)
    [run] = system.ended(correct, within=10)
    assert run["state"] == "succeeded"
    assert set(states(system, misrouted)) == {"pending"}
    system.add_worker(targets=(*TARGETS, PAY))
    system.run_until(lambda: "queued" in states(system, misrouted), within=10)


@pytest.mark.parametrize("system_settings", [connected_app.SETTINGS])
def test_the_turns_of_a_limit_do_not_load_the_offers_of_apps(system, system_settings):
    system.add_app()
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    db.run_in_transaction(lambda session: admission.choose_runs(session, ["crm"]))
    loaded = []
    with db.transaction() as session:
        event.listen(session, "loaded_as_persistent", lambda _session, row: loaded.append(type(row)))
        admission.choose_runs(session, ["crm"])
    assert loaded
    assert StoredOffer not in loaded


@pytest.mark.thorough
def test_the_obstacle_and_the_incident_agree_although_the_target_is_available(system):
    task = payroll(system, schedule=EVERY_SECOND)
    system.run_until(lambda: system.get("/incidents")["items"], within=120, step=2)
    [incident] = system.get("/incidents")["items"]
    assert incident["cause"] == "No worker of queue default has the target staff.pay"
    assert [each["kind"] for each in obstacles_of(system, task)] == ["unknown_target"]
    assert system.get(f"/tasks/{task['id']}")["target_available"] is True


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_misrouted_run_asks_only_for_the_first_worker_of_its_queue(system):
    def backlog():
        with sessions.reading() as session:
            [queue] = [each for each in queries.cluster(session, db.now(session)).queues if each.name == "reports"]
        return queue.backlog

    payroll(system, queue="reports", schedule={"type": "now"}, shard=1)
    system.tick()
    assert backlog() == 1
    system.add_worker(queues=("reports",), targets=TARGETS[:1], shard=shards.count() - 1)
    system.work()
    assert backlog() == 0


def test_a_misrouted_task_keeps_the_slots_of_catchup_all(system):
    system.worker.durations["debug.echo"] = 60  # a worker that executes something sends heartbeats
    system.create()
    system.run_for(2)
    task = payroll(system, schedule={"type": "interval", "every": 2}, catchup={"policy": "all"})
    system.run_for(9)
    assert len(states(system, task)) >= 4
    assert "skipped" not in states(system, task)
