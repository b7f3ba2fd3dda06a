"""The API for runs: reading, listing, cancelling and retrying them."""

from datetime import datetime, timedelta
from uuid import UUID

import pytest
from support import executor

from app import db
from app.dispatch import outbox
from app.enums import Reason
from app.messages import RunReference

URL = "/api/v1/runs"
ERROR = {"type": "ValueError", "message": "no", "traceback": "…"}


@pytest.fixture
def task(register):
    """A task with two attempts."""
    return register(retry={"max_attempts": 2, "backoff": 0, "jitter": False})


@pytest.fixture
def reference(run):
    def make(attempt):
        slot = _slot(run["id"])
        return RunReference(task=UUID(run["task_id"]), run=UUID(run["id"]), slot=slot, attempt=attempt)

    return make


def _slot(run_id):
    """Return the exact slot, because responses only have milliseconds."""
    from sqlalchemy import select  # noqa: PLC0415

    from app.models import Run  # noqa: PLC0415

    with db.transaction() as session:
        return session.scalars(select(Run.scheduled_for).where(Run.id == UUID(run_id))).one()


def claim(reference):
    assert executor.claim(reference, "worker1@host")


def test_a_waiting_run_has_no_attempt_and_no_lateness(client, run):
    details = client.get(f"{URL}/{run['id']}").json
    assert details == run | {"attempts": [], "progress": None, "output": ""}
    assert (details["lateness_ms"], details["started_at"], details["attempt"]) == (None, None, 1)


def test_a_running_run_shows_its_attempt_and_its_lateness(client, run, reference):
    claim(reference(1))
    details = client.get(f"{URL}/{run['id']}").json
    [attempt] = details["attempts"]
    assert (attempt["outcome"], attempt["finished_at"], attempt["worker"]) == ("running", None, "worker1@host")
    started, slot = (datetime.fromisoformat(details[name]) for name in ("started_at", "scheduled_for"))
    assert abs((started - slot) / timedelta(milliseconds=1) - details["lateness_ms"]) <= 1


def test_past_attempts_precede_the_current_one_and_each_is_shown_once(client, run, reference):
    claim(reference(1))
    with db.transaction() as session:
        executor.fail(session, reference(1), Reason.TIMEOUT, ERROR)
    assert outcomes(client, run) == [(1, "timeout")]
    with db.transaction() as session:
        outbox.reserve_retries(session)
    assert outcomes(client, run) == [(1, "timeout")]
    claim(reference(2))
    assert outcomes(client, run) == [(1, "timeout"), (2, "running")]
    executor.succeed(reference(2), '{"answer": 42}')
    assert outcomes(client, run) == [(1, "timeout"), (2, "succeeded")]
    details = client.get(f"{URL}/{run['id']}").json
    assert (details["result"], details["attempts"][0]["error"]) == ({"answer": 42}, ERROR)


def outcomes(client, run):
    return [(one["attempt"], one["outcome"]) for one in client.get(f"{URL}/{run['id']}").json["attempts"]]


def test_a_failed_run_shows_the_error_of_each_attempt(client, run, reference):
    for attempt in (1, 2):
        claim(reference(attempt))
        with db.transaction() as session:
            executor.fail(session, reference(attempt), Reason.ERROR, ERROR)
            outbox.reserve_retries(session)
    details = client.get(f"{URL}/{run['id']}").json
    assert (details["state"], details["reason"], details["error"]) == ("failed", "error", ERROR)
    assert [(one["outcome"], one["error"]) for one in details["attempts"]] == [("failed", ERROR)] * 2


def test_a_waiting_run_can_be_cancelled_once(client, run):
    answer = client.post(f"{URL}/{run['id']}/cancel")
    assert (answer.status_code, answer.json["state"], answer.json["reason"]) == (200, "cancelled", "by_user")
    repeated = client.post(f"{URL}/{run['id']}/cancel")
    assert (repeated.status_code, repeated.json["code"]) == (409, "conflict")


def test_a_running_run_is_shown_as_cancelling_until_its_worker_has_ended_it(client, run, reference):
    claim(reference(1))
    for _ in range(2):
        answer = client.post(f"{URL}/{run['id']}/cancel")
        assert (answer.status_code, answer.json["state"], answer.json["cancelling"]) == (200, "running", True)
    with db.transaction() as session:
        executor.fail(session, reference(1), Reason.ERROR, ERROR)
    details = client.get(f"{URL}/{run['id']}").json
    assert (details["state"], details["reason"], details["cancelling"]) == ("cancelled", "by_user", False)
    assert client.post(f"{URL}/{run['id']}/cancel").status_code == 409


def test_a_retried_run_keeps_its_id(client, run, reference):
    assert client.post(f"{URL}/{run['id']}/retry").status_code == 409
    claim(reference(1))
    with db.transaction() as session:
        executor.fail(session, reference(1), Reason.ERROR, ERROR, retry_after=float("inf"))
    answer = client.post(f"{URL}/{run['id']}/retry")
    assert (answer.status_code, answer.json["state"], answer.json["finished_at"]) == (200, "retrying", None)
    with db.transaction() as session:
        outbox.reserve_retries(session)
    claim(reference(2))
    assert outcomes(client, run) == [(1, "failed"), (2, "running")]


def test_runs_are_listed_by_slot_newest_first_and_paginated(client, task):
    ids = [client.post(f"/api/v1/tasks/{task['id']}/run").json["id"] for _ in range(3)]
    first = client.get(f"{URL}?limit=2").json
    second = client.get(f"{URL}?limit=2&after={first['next']}").json
    assert [run["id"] for page in (first, second) for run in page["items"]] == ids[::-1]
    assert second["next"] is None


def test_runs_can_be_filtered_by_task_state_and_slot(client, register, run):
    other = register()
    client.post(f"/api/v1/tasks/{other['id']}/run")
    slot = run["scheduled_for"]
    later = "2198-01-01T00:00:00%2B01:00"
    assert [one["id"] for one in client.get(f"{URL}?task_id={run['task_id']}").json["items"]] == [run["id"]]
    assert [one["id"] for one in client.get(f"/api/v1/tasks/{run['task_id']}/runs").json["items"]] == [run["id"]]
    assert len(client.get(f"{URL}?state=pending&since={slot}&until={later}").json["items"]) == 2
    assert client.get(f"{URL}?state=failed").json["items"] == []
    assert client.get(f"{URL}?since={later}").json["items"] == []
