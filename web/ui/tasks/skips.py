"""Skip a coming run of a task, and take that back."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

import flask
from markupsafe import Markup
from sqlalchemy.orm import Session

from app import db, schemas
from app.enums import TaskState
from app.json_values import format_time
from app.models import Task
from app.schedules import policies
from app.tasks.actions import skips
from web.access import auth
from web.ui import filters, once, rendering
from web.ui.rendering import blp, redirect_back

UPCOMING = 3
"""Number of coming runs on the page of a task, besides the skipped ones."""


def coming(session: Session, task: Task, now: datetime, earlier: Sequence[Any]) -> list[skips.ComingSlot]:
    """Return the next runs of a task, and all its skipped slots."""
    if task.state != TaskState.ACTIVE and (task.resumes_at is None or task.disabled_reason):
        return []
    skipped = [skips.ComingSlot(each["slot"], each["by"]) for each in schemas.coming_skips(task)]
    running = [skips.ComingSlot(slot, None) for slot in skips.running_slots(session, task, now, UPCOMING, earlier)]
    return sorted([*skipped, *running], key=lambda each: each.slot)


@blp.app_template_filter()
def skips_next(task: Task) -> bool:
    """Return whether somebody skips the `next_run_at` of a task."""
    return task.next_run_at is not None and policies.skip_key(task.next_run_at) in (task.skips or ())


@blp.post("/tasks/<uuid:task_id>/skip")
@once.view
def skip_slot(task_id: UUID) -> flask.Response:
    """Skip the slot that the page showed, so that a late click cannot skip the one after it."""
    slot = _slot()
    with auth.transaction() as session:
        task = skips.skip(session, db.now(session), task_id, slot)
    undo = flask.url_for("ui.unskip_slot", task_id=task_id, slot=format_time(slot))
    text = Markup('{} will not run at {}. <button form="act" formaction="{}">Undo</button>')
    return redirect_back(text.format(task.name, _local(slot), undo), flask.url_for("ui.show_task", task_id=task_id))


@blp.post("/tasks/<uuid:task_id>/unskip")
@once.view
def unskip_slot(task_id: UUID) -> flask.Response:
    slot = _slot()
    with auth.transaction() as session:
        task = skips.unskip(session, db.now(session), task_id, slot)
    return redirect_back(f"{task.name} will run at {_local(slot)}.", flask.url_for("ui.show_task", task_id=task_id))


def _slot() -> datetime:
    slot: datetime = schemas.load(schemas.SkipSchema(), {"slot": flask.request.args.get("slot", "")})["slot"]
    return slot


def _local(slot: datetime) -> str:
    return filters.exact(slot, rendering.zone().key)
