"""Revoking in Flower or with Celery's command cancels a run, and Flower shows no state that is over."""

import uuid

import httpx
import pytest
from support.ports import free_port
from support.stack import at, parse
from support.stack_runs import active, all_ended, burst, children, running, with_modules
from support.stores import ON_ONE_BROKER, poll

from app.runs.transitions import make_run_id

pytestmark = ON_ONE_BROKER
NOW = {"type": "now"}


@pytest.fixture(scope="module")
def flower(stack):
    """A Flower that may change things, and watches a worker with one pool process."""
    port = free_port()
    stack.start("flower", FLOWER_PORT=str(port), FLOWER_BASIC_AUTH="user:password", FLOWER_READ_ONLY="false")
    stack.start_worker(options="--concurrency=1", PUNCTUAL_SHELL="on", **with_modules("blocking"))
    poll(lambda: "Events of group {task} enabled" in stack.tail("worker", lines=1000), within=60, every=0.2)
    with httpx.Client(base_url=f"http://127.0.0.1:{port}/api", auth=("user", "password"), timeout=60) as client:
        yield client
    stack.stop("flower")


def states(flower):
    return {id_: task["state"] for id_, task in flower.get("/tasks").json().items()}


def wait_for(flower, run, state):
    poll(lambda: states(flower).get(run["id"]) == state, within=20, every=0.1)


def occupy(stack, gate):
    [task] = gate.hold(1)
    return poll(lambda: running(stack, {"id": task}), within=20)[0]


def assert_cancelled(stack, task):
    [run] = stack.ended(task)
    assert (run["state"], run["reason"], run["attempt"]) == ("cancelled", "by_user", 1)
    return run


@pytest.mark.parametrize(("target", "argument"), [("debug.sleep", 250), ("shell.run", ["sleep", "250"])])
def test_flower_terminates_a_running_run(stack, flower, task_of, target, argument):
    task = task_of(target=target, args=[argument], schedule=NOW, retry={"max_attempts": 3})
    [run] = poll(lambda: running(stack, task), within=20)
    wait_for(flower, run, "STARTED")

    flower.post(f"/task/revoke/{run['id']}", params={"terminate": "true"}).raise_for_status()

    assert_cancelled(stack, task)
    wait_for(flower, run, "REVOKED")


def revoke_while_running(stack, task_of, path, code, **retry):
    """Revoke a command without `terminate`, and then let it exit with this code. Return its task."""
    script = f"until [ -e {path} ]; do sleep 0.1; done; sleep 1; exit {code}"  # a heartbeat would come in that second
    task = task_of(target="shell.run", args=[["sh", "-c", script]], schedule=NOW, retry=retry)
    [run] = poll(lambda: running(stack, task), within=20)
    poll(lambda: run["id"] in [each["id"] for each in active(stack)], within=20)
    stack.control("revoke", task_id=run["id"])
    path.touch()
    return task


@pytest.mark.usefixtures("flower")
@pytest.mark.parametrize(("code", "state"), [(0, "succeeded"), (1, "cancelled")])
def test_a_plain_revoke_lets_the_attempt_end_and_prevents_the_next(stack, task_of, tmp_path, code, state):
    task = revoke_while_running(stack, task_of, tmp_path / "end", code, max_attempts=2, backoff=300, jitter=False)

    [run] = stack.ended(task)
    assert (run["state"], run["attempt"]) == (state, 1)


def test_a_run_that_fails_after_a_plain_revoke_can_be_retried_by_hand(stack, flower, task_of, tmp_path):
    task = revoke_while_running(stack, task_of, tmp_path / "end", 1, max_attempts=1)
    [run] = stack.ended(task)
    assert run["state"] == "failed"
    wait_for(flower, run, "FAILURE")

    poll(lambda: run["id"] not in stack.control("revoked"), within=20)
    stack.api.post(f"/runs/{run['id']}/retry").raise_for_status()

    [run] = stack.ended(task)
    assert (run["state"], run["attempt"]) == ("failed", 2)


def test_a_revoked_run_of_a_backlog_never_starts_and_flower_keeps_no_dropped_message(stack, flower, gate, task_of):
    occupy(stack, gate)
    task = task_of(schedule=NOW)
    [run] = poll(lambda: stack.runs(task))
    others = burst(stack, 40, 0)

    flower.post(f"/task/revoke/{run['id']}").raise_for_status()
    assert_cancelled(stack, task)
    gate.open()

    poll(lambda: all_ended(stack, others), within=30, every=0.2)
    assert assert_cancelled(stack, task)["started_at"] is None
    poll(lambda: set(states(flower).values()) <= {"SUCCESS", "FAILURE", "REVOKED"}, within=20, every=0.2)
    entries = stack.api.get("/audit").json()["items"]
    assert [(each["action"], each["via"]) for each in entries if each["subject_id"] == run["id"]] == [
        ("cancel", "celery")
    ]


@pytest.mark.usefixtures("flower")
def test_celerys_command_cancels_a_run_that_waits_for_its_retry(stack, task_of):
    task = task_of(target="debug.fail", schedule=NOW, retry={"max_attempts": 2, "backoff": 300, "jitter": False})
    [run] = poll(lambda: stack.runs(task, state="retrying"), within=20)

    assert "ok" in stack.control("terminate", signal="KILL", task_id=["no id of a run", run["id"]])

    assert_cancelled(stack, task)


@pytest.mark.usefixtures("flower")
@pytest.mark.parametrize("neighbours", [0, 40])
def test_a_run_that_is_revoked_before_its_slot_never_starts(stack, task_of, neighbours):
    task = task_of(target="debug.sleep", args=[0], schedule={"type": "once", "in": 3600})
    slot = parse(at(2)).replace(microsecond=0)
    stack.control("revoke", task_id=str(make_run_id(uuid.UUID(task["id"]), slot)))
    schedule = {"type": "once", "at": slot.isoformat()}  # only now, because the worker has confirmed the revocation
    stack.api.patch(f"/tasks/{task['id']}", json={"schedule": schedule}).raise_for_status()
    others = {task_of(target="debug.sleep", args=[0], schedule=schedule)["id"] for _ in range(neighbours)}

    assert assert_cancelled(stack, task)["started_at"] is None
    poll(lambda: all_ended(stack, others), within=30, every=0.2)


def test_flower_follows_a_run_through_the_death_of_its_process_and_a_retry_by_hand(stack, flower, task_of):
    task = task_of(target="debug.sleep", args=[250], schedule=NOW, retry={"max_attempts": 1, "max_lost": 0})
    [run] = poll(lambda: running(stack, task), within=20)
    wait_for(flower, run, "STARTED")

    [call] = active(stack)
    [process] = [child for child in children(stack) if child.pid == call["worker_pid"]]
    process.kill()
    stack.ended(task, within=40)
    wait_for(flower, run, "FAILURE")

    stack.control("revoke", task_id=run["id"])  # too late, so it must not affect the retry
    poll(lambda: run["id"] not in stack.control("revoked"))
    stack.api.post(f"/runs/{run['id']}/retry").raise_for_status()
    wait_for(flower, run, "STARTED")
    stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    stack.ended(task)
