"""A cancellation loses no work: the run can be retried, and a retry that has not started is undone."""

import pytest
from support import receivers
from support.chains import after

from app import db
from app.db import run_conditions
from app.models import DueReport, Incident, Run
from app.runs.attempts import external


def show(system, run):
    return system.get(f"/runs/{run['id']}")


def act(system, run, action):
    return system.post(f"/runs/{run['id']}/{action}")


def outcome(run):
    names = ("state", "reason", "error", "attempt", "attempts", "worker", "started_at", "finished_at", "trigger")
    return {name: run[name] for name in names}


@pytest.mark.parametrize("has_started", [False, True])
def test_a_cancelled_run_can_be_retried_and_starts_its_downstream_task(system, has_started):
    system.worker.durations["debug.fail"] = 3
    first = system.create(name="first", target="debug.fail", kwargs={"times": 1}, schedule={"type": "manual"})
    second = system.create(schedule=after("first"))
    run = system.post(f"/tasks/{first['id']}/run")
    if has_started:
        system.settle()
    act(system, run, "cancel")
    assert system.ended(first)[0]["state"] == "cancelled"
    assert system.post("/runs/bulk/retry", task_id=first["id"])["runs"] == 0

    act(system, run, "retry")
    system.ended(first, second)
    assert [each["outcome"] for each in system.attempts(run)] == ["cancelled", "succeeded"]


@pytest.mark.thorough
def test_a_cancelled_attempt_uses_up_no_retry(system):
    task = system.create(target="debug.fail", schedule={"type": "manual"}, retry={"max_attempts": 2, "backoff": 1})
    run = system.post(f"/tasks/{task['id']}/run")
    act(system, run, "cancel")
    act(system, run, "retry")
    system.ended(task)
    assert [each["outcome"] for each in system.attempts(run)] == ["cancelled", "failed", "failed"]


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize("is_sent", [True, False])
@pytest.mark.parametrize("in_bulk", [True, False])
def test_cancelling_a_retry_before_its_start_restores_the_failure_silently(system, configure, in_bulk, is_sent):
    with receivers.sink() as sink:
        configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
        notify = {"webhook": sink.url, "runs": "with_output"}
        task = system.create(0, name="first", target="debug.fail", schedule={"type": "manual"}, notify=notify)
        run = system.post(f"/tasks/{task['id']}/run")
        system.run_for(90, step=3)
        cleanup = system.create(1, schedule=after("first", on="failed"))
        system.run_for(6, step=3)
        before, posts = outcome(show(system, run)), len(sink.posts)

        system.post("/runs/bulk/retry", task_id=task["id"]) if in_bulk else act(system, run, "retry")
        if is_sent:
            system.advance(1)
            system.tick()
        assert show(system, run)["state"] in ({"pending", "queued"} if is_sent else {"retrying"})
        system.post("/runs/bulk/cancel", task_id=task["id"]) if in_bulk else act(system, run, "cancel")
        with db.transaction() as session:
            assert session.query(DueReport).count() == 0
        system.run_for(30, step=3)

        assert outcome(show(system, run)) == before
        assert (system.runs(cleanup), len(sink.posts)) == ([], posts)
        assert system.post("/runs/bulk/retry", task_id=task["id"])["runs"] == 1
        system.ended(task, cleanup)
        assert [each["outcome"] for each in system.attempts(run)] == ["failed", "failed"]


@pytest.mark.thorough
@pytest.mark.parametrize("state", ["cancelled", "skipped"])
def test_cancelling_a_retry_restores_any_earlier_state(system, state):
    task = system.create(schedule={"type": "interval", "every": 60})
    if state == "skipped":
        system.post(f"/tasks/{task['id']}/skip")
    system.advance(60)
    system.tick()
    [run] = system.runs(task)
    if state == "cancelled":
        act(system, run, "cancel")
    before = outcome(show(system, run))
    act(system, run, "retry")
    assert act(system, run, "cancel")["state"] == state
    system.run_for(5)
    assert outcome(show(system, run)) | {"attempts": []} == before  # the retry has recorded the cancelled attempt


@pytest.mark.thorough
def test_a_retry_that_has_started_is_cancelled(system):
    task = system.create(target="debug.fail", retry={"max_attempts": 1})
    [run] = system.ended(task)
    system.patch(f"/tasks/{task['id']}", retry={"max_attempts": 5, "backoff": 600, "jitter": False})
    act(system, run, "retry")
    system.run_for(3)
    assert (show(system, run)["state"], show(system, run)["attempt"]) == ("retrying", 2)
    assert act(system, run, "cancel")["state"] == "cancelled"


@pytest.mark.thorough
def test_deleting_a_task_restores_the_failure_of_a_waiting_retry(system):
    task = system.create(target="debug.fail")
    [run] = system.ended(task)
    act(system, run, "retry")
    system.call("DELETE", f"/tasks/{task['id']}")
    assert (show(system, run)["state"], show(system, run)["error"]["type"]) == ("failed", run["error"]["type"])


@pytest.mark.thorough
def test_a_cancelled_run_of_a_connected_app_can_be_retried(system):
    app = system.add_app()
    task = system.create(target="shop.note", args=["once"])
    system.tick()
    [run] = system.runs(task)
    act(system, run, "cancel")
    system.run_for(5)
    act(system, run, "retry")
    assert system.ended(task)[0]["state"] == "succeeded"
    assert app.notes == ["once"]


@pytest.mark.slow
def test_the_retry_of_a_run_that_was_cancelled_before_its_start_is_not_late(system):
    task = system.create()
    system.tick()
    [run] = system.runs(task)
    act(system, run, "cancel")
    system.run_for(30, step=3)
    act(system, run, "retry")
    system.run_for(120, step=3)
    assert show(system, run)["state"] == "succeeded"
    with db.transaction() as session:
        assert session.query(Incident).count() == 0


@pytest.mark.thorough
@pytest.mark.parametrize(("is_sent", "state"), [(False, "failed"), (True, "cancelled")])
def test_a_retry_that_an_unconnected_app_may_execute_is_not_undone(system, is_sent, state):
    task = system.create(target="shop.note", args=["once"])
    system.tick()
    [run] = system.runs(task)
    with db.transaction() as session:
        external.fail(session, run_conditions.reference(session.query(Run).filter_by(id=run["id"]).one()), "shop")
    act(system, run, "retry")
    if is_sent:
        system.run_for(3)
    assert act(system, run, "cancel")["state"] == state
