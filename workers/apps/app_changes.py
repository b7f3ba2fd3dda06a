"""The present arguments for a message whose task has changed, so that its run keeps its place in the app's queue."""

from typing import Any

from kombu.utils import json
from sqlalchemy import select

from app import db, settings
from app.broker import envelopes, queue_names
from app.broker.apps import deferred_calls
from app.db import run_conditions
from app.dispatch import outbox
from app.messages import RunReference
from app.models import Run, Task
from app.runs import run_messages


def read(reference: RunReference, received: dict[str, Any]) -> str | None:
    """Return the fields to replace in a received message, in Celery's JSON.

    Return None if the run needs a new message, because its target, queue, time limits, headers or sender differ.
    """
    query = select(Run, Task).join(Task, Task.id == Run.task_id).where(*run_conditions.is_attempt(reference))
    with db.statement() as session:
        row = session.execute(query).one_or_none()
        if row is None or outbox.has_moved(row.Run, row.Task):
            return None
        message = run_messages.build(row.Task, row.Run)
    if message.queue not in settings.load().external_queues:
        return None
    if message.is_sent_by_app or envelopes.headers_digest(message) != reference.headers_digest:
        return None
    body, headers = envelopes.envelope(message, origin="")
    call = deferred_calls.load([reference.task]).get(reference.task)
    if call and call.headers["task"] == message.target:
        body, headers = call.envelope(message, body, headers)
    present = {
        "target": message.target,
        "queue": queue_names.on_broker(message.queue),
        "timelimit": [limit for limit in headers.get("timelimit") or () if limit],
    }
    if any(received.get(name) != value for name, value in present.items()):
        return None
    request = {"args": body[0], "kwargs": body[1]} | {name: headers.get(name) for name in ("argsrepr", "kwargsrepr")}
    names = {"task_name": message.reference.task_name, "timezone": message.reference.timezone}
    return str(json.dumps({"request": request, "reference": names}))
