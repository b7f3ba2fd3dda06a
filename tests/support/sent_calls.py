"""Fails the Celery calls of a run without a worker. `test_sent_calls.py` sends real calls."""

import uuid

from celery.app.task import Context
from sqlalchemy import select

from app import shards
from app.broker.celery_app import celery_app
from app.models import Run
from app.shards import sessions
from workers.attempt import sent_calls


def header_of(run):
    with sessions.transaction(shards.of_task(uuid.UUID(run["task_id"]))) as session:
        slot = session.scalar(select(Run.scheduled_for).where(Run.id == run["id"]))
    return f"{run['task_id']} {run['id']} {slot.isoformat()} 1"


def fail_calls(header, names=("resize",), task_id=None):
    """Pass failures to the result backend, as Celery does."""
    backend = sent_calls.Backend(celery_app)
    for name in names:
        request = Context(task=name, headers={sent_calls.HEADER: header})
        error = OSError("https://user:password1@example.com\n\x1e\0is full")
        backend.mark_as_failure(task_id or str(uuid.uuid4()), error, request=request, store_result=False)
    sent_calls.store_failures()
