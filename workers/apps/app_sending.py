"""Answers a connected app that sends the call of a run itself, see `punctual.celery.shared.sending`."""

import logging
from dataclasses import replace
from datetime import timedelta
from typing import Any
from uuid import UUID

from sqlalchemy.orm import Session

from app import db
from app.broker import envelopes, queue_names
from app.broker.apps import run_signatures
from app.broker.apps.sent_calls import SentCall
from app.dispatch import outbox
from app.enums import Trigger
from app.messages import RunReference
from app.runs import run_messages
from app.runs.apps import app_sending
from app.runs.attempts import external
from punctual.celery.shared import sending
from punctual.celery.shared.claims import Answer
from punctual.celery.shared.sending import Step
from punctual.exceptions import MAX_DELAY
from workers.attempt import outcomes

Fields = dict[str, Any]

log = logging.getLogger(__name__)


def answer(entry: Fields) -> Fields:
    """Record a claim or its outcome. Repeating this does no harm."""
    refusal = {"kind": entry["kind"], "answer": Answer.TAKEN}
    if not (reference := run_signatures.verify(entry["run"])):
        return refusal
    claim_id = UUID(entry["id"])
    with db.transaction() as session:
        if entry["kind"] == Step.CLAIM:
            call = _claim(session, reference, claim_id)
            return {"kind": Step.CLAIM, "answer": Answer.GRANTED, "call": call} if call else refusal
        if entry["kind"] == Step.SENT:
            app_sending.record_sent(session, reference, claim_id, _repeatable(entry, reference), _wait(entry))
        elif entry["kind"] == Step.WITHHELD:
            app_sending.skip(session, reference, claim_id)
        else:
            app_sending.fail(session, reference, claim_id, outcomes.clean_error(entry["error"]))
    return {"kind": entry["kind"], "answer": Answer.GRANTED}


def _claim(session: Session, reference: RunReference, claim_id: UUID) -> Fields | None:
    """Return the call with the present fields of its task, or None if the app must not send it."""
    if not (granted := app_sending.claim(session, reference, claim_id)):
        return None
    if outbox.has_moved(granted.run, granted.task):
        app_sending.return_claim(session, reference)
        return None
    message = run_messages.build(granted.task, granted.run)
    options = {"task_id": str(reference.run), "headers": message.headers, **envelopes.time_limits(message)}
    if (priority := envelopes.app_priority(message)) is not None:
        options["priority"] = priority
    if message.reference.expires_at:
        options["expires"] = message.reference.expires_at.isoformat()
    run = granted.run
    is_first_try = run.trigger == Trigger.SCHEDULE and run.attempt == 1 and not run.is_manual_retry
    return {
        # a call that the app's own scheduler has sent after this time stands for this slot too
        "covered_after": run.scheduled_for.isoformat() if is_first_try else None,
        "run": run_signatures.sign(replace(message.reference, is_sent_by_app=True)).encode(),
        "target": message.target,
        "args": message.args,
        "kwargs": message.kwargs,
        "queue": queue_names.on_broker(message.queue),
        "schedule": granted.task.schedule,
        "options": options,
    }


def _repeatable(entry: Fields, reference: RunReference) -> str | None:
    """Return the message of an entry, or None if Punctual could not repeat it."""
    try:
        SentCall.read(entry["message"][: sending.MAX_MESSAGE])
    except (TypeError, ValueError):
        log.warning("cannot keep the message of run %s, so its loss would end the attempt", reference.run)
        return None
    return str(entry["message"])


def _wait(entry: Fields) -> timedelta:
    """Return how long no worker may report the message, because of its `eta`, or because it is in another queue."""
    delay = timedelta(seconds=min(entry["delay"], MAX_DELAY))
    return delay + external.MAX_BACKLOG if entry["is_rerouted"] else delay
