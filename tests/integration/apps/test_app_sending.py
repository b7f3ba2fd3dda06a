"""Runs whose call a connected app sends itself, and the messages that Punctual builds for other apps."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest
from sqlalchemy import select, update
from support.firing import fire, now

from app import db, settings
from app.broker import envelopes
from app.broker.apps import run_signatures
from app.dispatch import outbox
from app.models import Incident, Run, Task
from app.runs import expiry, transitions
from app.runs.apps import resends
from app.runs.attempts import external
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from punctual.celery.shared import claims
from workers.apps import app_claims, app_reports

CHANNEL = SimpleNamespace(prepare_message=lambda body, priority, kind, _, headers, __: (body, priority, kind, headers))
ERROR = {"type": "ConnectionError", "message": "no locks", "traceback": None}


@pytest.fixture(autouse=True)
def _connected(database, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "till.*@till,till.*@slow")
    settings.load.cache_clear()
    target = {"name": "till.sell", "signature": "()", "parameters": None, "documentation": ""}
    report({"kind": "targets", "targets": [target]})
    yield
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture
def start(fields, postbox):
    """Fire a task that its app sends. Return its message."""

    def call(**changed):
        values = {"target": "till.sell", "schedule": {"type": "now"}, "sent_by": "app"} | changed
        task = db.run_in_transaction(lambda session: lifecycle.create(session, db.now(session), fields(**values)))
        fire(postbox.publish, [task.id])
        return postbox.sent[-1]

    return call


def report(content):
    app_reports.report(reports=[content], worker="celery@till", sent_at=now().isoformat())


def heartbeat(**support):
    report({"kind": "held", "runs": [], "dropped": [], "queues": ["till"], "claims": True, **support})


def published(message):
    prepared = envelopes.Envelopes([message], "beat")
    return prepared.routing_key(message), *prepared.prepare(CHANNEL, message)


def claim_of(message):
    return {"kind": "send", "id": str(uuid4()), "run": run_signatures.sign(message.reference).encode()}


def ask(entry):
    return app_claims.answer([json.loads(json.dumps(entry))], "celery@till")[entry["id"]]


def execute(reference):
    entry = {"kind": "claim", "id": str(claims.make_id(0, 0, 0)), "run": reference, "continues": False}
    return ask(entry | {"target": "till.sell", "queue": "till", "timelimit": [305.0, 300.0]})


def send(message, delay=0, **changed):
    """Do what the app does with a request. Return the reference in its message."""
    claim = claim_of(message)
    reference = ask(claim)["call"]["run"]
    content = {
        "body": base64.b64encode(b"\x80pickled").decode(),
        "content_type": "application/x-python-serialize",
        "encoding": "binary",
        "headers": {"task": "till.sell", "id": reference["run"], "tenant": "acme"},
        "reply_to": "",
        "priority": None,
    }
    ask(claim | {"kind": "sent", "message": json.dumps(content | changed), "delay": delay, "is_rerouted": False})
    return reference


def the_run():
    with db.transaction() as session:
        return session.scalars(select(Run)).one()


def change(table, **values):
    db.run_in_transaction(lambda session: session.execute(update(table).values(values)))


def sweep_after(seconds):
    """Let time pass, and return the messages that a sweep leads to."""
    names = ("fired_at", "published_at", "app_holds_until")
    change(Run, **{name: getattr(Run, name) - timedelta(seconds=seconds) for name in names})
    heartbeat(sends=True)
    db.run_in_transaction(lambda session: resends.sweep(session, "till"))
    with db.transaction() as session:
        messages = outbox.reserve_pending(session)
        transitions.mark_queued(session, [message.reference for message in messages])
    return messages


def test_one_of_many_requests_is_granted_with_the_present_fields(start):
    message = start(expires=timedelta(minutes=9), message_priority=7)
    assert published(message)[0] == "till.punctual"
    change(Task, args=[2], message_headers={"tenant": "acme"}, version=2)
    copies = [claim_of(message) for _ in range(6)]
    with ThreadPoolExecutor(len(copies)) as threads:
        answers = list(threads.map(ask, copies))
    assert sorted(answer["answer"] for answer in answers) == ["granted"] + ["taken"] * 5
    assert [ask(claim)["answer"] for claim in copies] == [answer["answer"] for answer in answers]
    [call] = [answer["call"] for answer in answers if "call" in answer]
    assert call["args"] == [2]
    assert call["options"] == {
        "task_id": str(message.id),
        "headers": {"tenant": "acme"},
        "priority": 7,
        "expires": (message.reference.slot + timedelta(minutes=9)).isoformat(),
        "soft_time_limit": 300,
        "time_limit": 305,
    }


@pytest.mark.parametrize(
    "values", [{"state": "cancelled", "finished_at": Run.fired_at}, {"attempt": 2}, {"expires_at": Run.scheduled_for}]
)
def test_a_run_that_must_not_start_is_not_sent(start, values):
    message = start()
    change(Run, **values)
    assert ask(claim_of(message))["answer"] == "taken"


def test_a_request_needs_its_signature(start):
    claim = claim_of(start())
    assert ask(claim | {"run": claim["run"] | {"signature": "0"}}) == {"kind": "send", "answer": "taken"}


def test_a_request_follows_its_task_to_another_queue(start):
    message = start()
    change(Task, queue="slow")
    assert ask(claim_of(message))["answer"] == "taken"
    [moved] = sweep_after(5)
    assert published(moved)[0] == "slow.punctual"
    assert ask(claim_of(moved))["call"]["queue"] == "slow"


def test_a_lost_request_is_repeated(start):
    start()
    [again] = sweep_after(5)
    assert published(again)[0] == "till.punctual"


def test_a_lost_message_is_repeated_as_the_app_has_built_it(start):
    send(start(), delay=60)
    assert sweep_after(50) == []
    [copy] = sweep_after(15)
    queue, body, _, content_type, headers = published(copy)
    assert (queue, body, content_type) == ("till", b"\x80pickled", "application/x-python-serialize")
    assert (headers["tenant"], headers["punctual"]["is_copy"]) == ("acme", True)
    assert ask(claim_of(copy))["answer"] == "taken"
    assert execute(headers["punctual"]) == {"answer": "granted"}
    with db.transaction() as session:
        assert "message" not in session.scalar(select(Run.sending))


def test_a_lost_message_is_not_repeated_for_another_target(start):
    send(start())
    change(Task, target="till.refund", queue="slow")
    [again] = sweep_after(5)
    assert published(again)[0] == "slow.punctual"
    assert ask(claim_of(again))["call"]["target"] == "till.refund"


def test_a_sent_call_keeps_its_arguments_because_locks_depend_on_them(start):
    reference = send(start())
    change(Task, args=[2], version=2)
    assert execute(reference) == {"answer": "granted"}


def test_an_attempt_is_lost_if_the_app_dies_while_it_sends(start):
    ask(claim_of(start()))
    assert (sweep_after(20), the_run().state) == ([], "queued")
    assert (sweep_after(20), the_run().state, the_run().reason) == ([], "retrying", "lost")


def test_a_message_that_no_broker_accepts_is_not_repeated(start):
    send(start(), headers={"id": "1", "huge": 2**70})
    assert (sweep_after(5), the_run().reason) == ([], "lost")


def test_a_withheld_call_is_skipped_without_an_incident(start):
    claim = claim_of(start())
    ask(claim)
    ask(claim | {"kind": "withheld", "id": str(uuid4())})
    assert the_run().state == "queued"
    ask(claim | {"kind": "withheld"})
    assert (the_run().state, the_run().reason) == ("skipped", "overlap")
    with db.transaction() as session:
        assert not session.scalars(select(Incident)).all()


def test_an_error_fails_the_attempt_and_a_lock_does_not_hide_it(start):
    claim = claim_of(
        start(retry={"max_attempts": 2, "backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False})
    )
    ask(claim)
    ask(claim | {"kind": "unsent", "error": ERROR})
    [second] = db.run_in_transaction(outbox.reserve_retries)
    claim = claim_of(second)
    assert ask(claim)["answer"] == "granted"
    ask(claim | {"kind": "withheld"})
    assert (the_run().state, the_run().error["message"]) == ("failed", "no locks")


def test_an_expired_run_is_sent_anew_if_a_person_wants_it(start):
    message = start(expires=timedelta(seconds=60))
    send(message)
    change(Run, expires_at=now() - timedelta(minutes=1))
    assert db.run_in_transaction(lambda session: expiry.end_expired(session, has_read_reports=True)) == 1
    with db.transaction() as session:
        extra_runs.backfill(session, now(), message.reference.task, [message.reference.slot])
    [again] = sweep_after(5)
    assert published(again)[0] == "till.punctual"
    assert ask(claim_of(again))["answer"] == "granted"


@pytest.mark.parametrize(
    ("target", "support", "state"),
    [
        ("till.sell", {"sends": True}, "queued"),
        ("till.sell", None, "queued"),
        ("till.unconnected", None, "failed"),
    ],
)
def test_a_run_fails_if_its_app_cannot_send_but_waits_for_a_stopped_worker(start, target, support, state):
    start(target=target)
    if support is not None:
        heartbeat(**support)
    change(Run, fired_at=now() - timedelta(minutes=2))
    db.run_in_transaction(external.fail_unanswered)
    assert the_run().state == state
    assert state == "queued" or the_run().error["type"] == "AppCannotSend"


def test_a_message_of_punctual_has_the_headers_and_priority_of_its_task(start):
    message = start(sent_by="punctual", message_headers={"tenant": "acme"}, message_priority=9)
    queue, _, priority, _, headers = published(message)
    assert (queue, priority, headers["tenant"], headers["celery_beat_task"]) == ("till", 9, "acme", True)
    change(Task, args=[2], version=2)
    assert "changes" in execute(headers["punctual"])


@pytest.mark.parametrize(
    "values", [{"message_headers": {"tenant": "other"}}, {"message_headers": {}}, {"sent_by": "app"}]
)
def test_a_message_is_replaced_if_its_headers_or_sender_have_changed(start, values):
    headers = published(start(sent_by="punctual", message_headers={"tenant": "acme"}))[-1]
    change(Task, version=2, **values)
    assert execute(headers["punctual"]) == {"answer": "outdated"}


@pytest.mark.parametrize(("priority", "sent"), [(0, 0), (4, 0), (5, None), (6, 6), (9, 9)])
def test_on_rabbitmq_no_low_priority_overtakes_the_default(start, monkeypatch, priority, sent):
    """A queue with `x-max-priority` treats a message without a priority as 0."""
    message = start(sent_by="punctual", priority=priority)
    monkeypatch.setattr(envelopes.celery_app, "is_amqp", lambda: True)
    assert published(message)[2] == sent
