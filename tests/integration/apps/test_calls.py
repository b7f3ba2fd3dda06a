"""Celery calls from other apps, executed in this process with a real PostgreSQL."""

import json
import re
from datetime import UTC, datetime
from uuid import UUID, uuid4

import pytest
from celery import Celery
from celery.exceptions import Reject
from sqlalchemy import func, select
from support.stores import GIVEN, ROOT

from app import db
from app.broker import celery_app, connections
from app.messages import RECORD_FAILURE, RECORD_SUCCESS
from app.models import AuditEntry, Run, SavedResponse, Target, Task
from punctual.celery.shared.reports import REPORT
from workers.apps import app_reports, remote_api
from workers.node import announcements

pytestmark = pytest.mark.usefixtures("database")

EVERY_HOUR = {"type": "interval", "every": 3600}


def ask(task, /, *args, message_id=None, **arguments):
    """Execute a call as a worker does for a message with this id."""
    task.push_request(id=message_id or str(uuid4()), called_directly=False)
    try:
        return task(*args, **arguments)
    finally:
        task.pop_request()


@pytest.fixture
def task():
    return ask(remote_api.create_task, target="debug.echo", schedule=EVERY_HOUR, name="hourly")


def count(model):
    with db.transaction() as session:
        return session.scalar(select(func.count()).select_from(model))


def test_a_message_that_is_delivered_again_creates_nothing_and_gets_the_same_answer():
    fields = {"target": "debug.echo", "schedule": EVERY_HOUR}
    first = ask(remote_api.create_task, message_id="m", **fields)
    assert ask(remote_api.create_task, message_id="m", **fields) == first
    assert ask(remote_api.create_task, message_id="n", **fields) != first
    assert count(Task) == 2


def test_a_one_time_task_can_be_created_in_some_seconds():
    task = ask(remote_api.create_task, target="debug.echo", schedule={"type": "once", "in": 1800})
    waits = datetime.fromisoformat(task["next_run_at"]) - datetime.fromisoformat(task["created_at"])
    assert waits.total_seconds() == 1800


def test_a_repeated_call_with_the_same_key_does_nothing(task):
    runs = {ask(remote_api.run_task, task="hourly", idempotency_key="once")["id"] for _ in range(3)}
    assert len(runs) == count(Run) == 1


def test_the_same_key_with_other_fields_is_rejected():
    ask(remote_api.create_task, target="debug.echo", schedule=EVERY_HOUR, idempotency_key="k")
    with pytest.raises(ValueError, match="idempotency_key: This key was already used for a different request"):
        ask(remote_api.create_task, target="debug.sleep", schedule=EVERY_HOUR, idempotency_key="k")


def test_a_repeated_message_that_deletes_a_task_gets_the_same_answer(task):
    answers = [ask(remote_api.delete_task, message_id="m", task="hourly") for _ in range(2)]
    assert [answer["state"] for answer in answers] == ["deleted", "deleted"]
    with pytest.raises(LookupError, match="There is no such task"):
        ask(remote_api.delete_task, task=task["id"])


def test_an_id_takes_precedence_over_a_name_that_looks_like_it(task):
    ask(remote_api.create_task, target="debug.echo", schedule=EVERY_HOUR, name=task["id"])
    assert ask(remote_api.get_task, task=task["id"])["name"] == "hourly"


@pytest.mark.parametrize(
    ("call", "arguments", "raised", "message"),
    [
        ("create_task", {}, ValueError, "schedule: Missing data for required field."),
        ("create_task", {"target": "nope", "schedule": EVERY_HOUR}, ValueError, "target: Unknown target 'nope'"),
        ("create_task", {"target": "debug.echo", "schedule": {"type": "cron"}}, ValueError, "schedule.expression: "),
        (
            "create_task",
            {"target": "debug.echo", "schedule": EVERY_HOUR, "retry": {"backoff": -1}},
            ValueError,
            "retry.backoff: Must be from 0 to 86400 seconds.",
        ),
        (
            "create_task",
            {"target": "debug.echo", "schedule": EVERY_HOUR, "name": "hourly"},
            RuntimeError,
            "name: Another",
        ),
        ("create_task", {"idempotency_key": ""}, ValueError, "idempotency_key: "),
        ("create_task", {"idempotency_key": 5}, ValueError, "idempotency_key: Must be a string."),
        ("create_task", {"kwargs": {"x": b"raw"}}, TypeError, "must be JSON"),
        ("change_task", {"task": "hourly", "state": "paused"}, ValueError, "state: The task is active."),
        ("change_task", {"priority": 1}, ValueError, "task: Missing data for required field."),
        ("pause_task", {"task": "nope"}, LookupError, "There is no such task."),
        ("pause_task", {"task": "hourly", "note": 5}, ValueError, "note: Must be a string."),
        ("resume_task", {"task": "hourly", "from": "then"}, ValueError, "from: Must be one of: now, last."),
        ("delete_task", {"task": "hourly", "force": True}, ValueError, "force: Unknown field."),
        ("run_task", {"task": "hourly", "args": 5}, ValueError, "args: Must be an array."),
        ("get_task", {"task": "hourly", "x": 1}, ValueError, "x: Unknown field."),
        ("get_run", {"run": "x"}, ValueError, "run: Must be a run's id, a UUID."),
        ("get_run", {"run": str(uuid4())}, LookupError, "There is no such run."),
    ],
)
def test_errors_are_built_in_exceptions(task, call, arguments, raised, message):
    before = count(Task), count(SavedResponse)
    with pytest.raises(raised) as caught:
        ask(getattr(remote_api, call), **arguments)
    assert type(caught.value) is raised
    assert message in str(caught.value)
    assert caught.value.args == (str(caught.value),)
    assert (count(Task), count(SavedResponse)) == before


def test_positional_arguments_are_rejected():
    with pytest.raises(TypeError, match="Positional arguments are not accepted"):
        ask(remote_api.get_task, "hourly")


def test_times_and_ids_that_celery_has_converted_to_objects_are_accepted(task):
    at = datetime(2190, 1, 1, tzinfo=UTC)
    created_task = ask(
        remote_api.create_task, target="debug.echo", schedule={"type": "once", "at": at}, labels={"of": "x"}
    )
    assert created_task["next_run_at"] == "2190-01-01T00:00:00.000Z"
    run = ask(remote_api.run_task, task="hourly")
    assert ask(remote_api.get_run, run=UUID(run["id"]))["id"] == run["id"]


def test_an_answer_is_json(task):
    assert json.loads(json.dumps(task)) == task


def test_an_internal_error_shows_no_secrets_to_the_caller(caplog):
    def broken():
        raise KeyError("s3cret")

    call = celery_app.celery_app.task(name="punctual.broken", base=remote_api.Call, shared=False)(broken)
    try:
        with pytest.raises(RuntimeError, match=r"^Internal error\."):
            ask(call)
    finally:
        celery_app.celery_app.tasks.unregister("punctual.broken")
    assert "punctual.broken failed" in caplog.text


def test_a_call_waits_for_postgresql_and_is_then_requeued(no_database, monkeypatch):
    monkeypatch.setattr(remote_api, "TIMEOUT_SECONDS", remote_api.TIMEOUT_SECONDS * 0)
    with pytest.raises(Reject) as caught:
        ask(remote_api.create_task, target="debug.echo", schedule=EVERY_HOUR)
    assert caught.value.requeue is True


def test_calls_are_not_offered_as_targets(database):
    announcements.announce_targets([remote_api.create_task, app_reports.record_success])
    with db.transaction() as session:
        assert not list(session.scalars(select(Target.name).where(Target.name.startswith("punctual."))))


def test_the_documentation_lists_each_call_and_its_exceptions():
    page = (ROOT / "docs/reference/celery-messages.md").read_text()
    ours = {name for name, task in celery_app.celery_app.tasks.items() if isinstance(task, remote_api.Call)}
    assert set(re.findall(r"^\| `(punctual\.\w+)` \|", page, re.MULTILINE)) == ours - {
        RECORD_SUCCESS,
        RECORD_FAILURE,
        REPORT,
    }
    statuses = dict(re.findall(r"^\| `(\w+Error)` \| (\d+):", page, re.MULTILINE))
    assert statuses == {raised.__name__: str(error.status) for error, raised in remote_api.BUILT_IN_EXCEPTIONS.items()}


def test_the_audit_log_names_the_app_that_sent_a_call(task):
    ask(remote_api.pause_task, task=task["id"], note="why")
    ask(remote_api.get_task, task=task["id"])
    with db.transaction() as session:
        *_, paused = session.query(AuditEntry).order_by(AuditEntry.id).all()
    assert (paused.actor, paused.via, paused.action) == ("celery", "celery", "pause")
    assert paused.after == {"state": "paused", "note": "why"}


def test_the_depth_on_redis_counts_the_calls_of_every_priority(redis_client, configure, monkeypatch):
    configure(BROKER_URL=GIVEN["REDIS_URL"])
    own = celery_app.transport_options_for(GIVEN["REDIS_URL"])
    monkeypatch.setattr(celery_app, "celery_app", Celery(broker=GIVEN["REDIS_URL"], set_as_current=False))
    celery_app.celery_app.conf.broker_transport_options = own
    with Celery(broker=GIVEN["REDIS_URL"], set_as_current=False) as other:
        for priority in range(10):
            other.send_task("punctual.run_task", kwargs={"task": "report"}, queue="punctual", priority=priority)
    assert connections.depth("punctual") == 10
