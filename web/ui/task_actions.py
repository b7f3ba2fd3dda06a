"""Actions on the selected tasks of the list, and on all tasks."""

import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from uuid import UUID

import flask
from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, errors, queries, schemas
from app.enums import Role, TaskState
from app.models import Task
from app.tasks import bulk, lifecycle
from punctual import blanks
from web import auth
from web.schemas import bulk as bulk_schemas
from web.ui import filters, form_values, once, pauses, task_list
from web.ui.rendering import blp, page, redirect_back, safe_address

ALL_SECONDS = 20.0
"""Time limit of a request that pauses or resumes all tasks."""

Act = Callable[[Session, datetime, UUID], bool]
"""Applies an action to a task. Returns False if the task is already in the wanted state."""


def _run(session: Session, now: datetime, task_id: UUID) -> bool:
    once.act(lambda: str(lifecycle.run(session, now, task_id, None, None).id), str(task_id))
    return True


def pause(session: Session, now: datetime, task_id: UUID) -> bool:
    """Pause an active task with the note of the form. A paused task keeps its note, which may be somebody else's."""
    fields = schemas.load(schemas.PauseSchema(), {"note": flask.request.form.get("note", "").strip() or None})
    was_active = session.scalar(select(Task.state).where(Task.id == task_id)) == TaskState.ACTIVE
    # somebody may pause the task after that query, so `keep_note` checks the state again under the lock
    lifecycle.pause(session, now, task_id, fields["note"], keep_note=True)
    return was_active


def _resume(versions: Mapping[UUID, int], session: Session, now: datetime, task_id: UUID) -> bool:
    """Resume a task, unless it has changed since its pause was checked: somebody may have paused it again."""
    if task_id not in versions:
        queries.task(session, task_id)  # reports a deleted task
        return False
    fields = schemas.load(schemas.ResumeSchema(), {"from": flask.request.form.get("from") or "now"})
    lifecycle.resume(session, now, task_id, fields["since"], version=versions[task_id])
    return True


def _delete(session: Session, now: datetime, task_id: UUID) -> bool:
    lifecycle.delete(session, now, task_id)
    return True


ACTIONS: dict[str, tuple[Role, str, Act]] = {
    "run": (Role.OPERATOR, "started", _run),
    "pause": (Role.OPERATOR, "paused", pause),
    "delete": (Role.EDITOR, "deleted", _delete),
}
"""Actions on selected tasks that need no further question: the required role, the verb in the message, the function."""

UNCHANGED = {"paused": "Already paused, and left unchanged", "resumed": "Not paused"}
"""For each verb, the message about tasks that were already in the wanted state."""


@blp.post("/tasks/selection")
def change_selected_tasks() -> flask.Response:
    """Apply an action to each selected task."""
    name = flask.request.values.get("action", "")
    if name == "resume":
        return _resume_selected()
    if name not in ACTIONS:
        raise errors.Malformed("Choose an action for the selected tasks.")
    role, verb, action = ACTIONS[name]
    auth.require_role(role)
    return _change_each(task_list.selected(), verb, action)


def _resume_selected() -> flask.Response:
    """Resume the selected tasks, or first ask which of their pauses should end."""
    task_ids = task_list.selected()
    if "confirmed" in flask.request.form:
        versions = pauses.parse_versions(flask.request.form.getlist("pause"))
        return _change_each(list(versions), "resumed", partial(_resume, versions))
    with auth.transaction() as session:
        found = pauses.find(session, task_ids)
    if pauses.need_confirmation(found, len(task_ids)):
        back = safe_address(flask.request.form.get("back")) or flask.url_for("ui.all_tasks")
        return page("resume", pauses=found, suggested=pauses.suggested(found), back=back)
    return _change_each(task_ids, "resumed", partial(_resume, found[0].versions if found else {}))


def _change_each(task_ids: Sequence[UUID], verb: str, action: Act) -> flask.Response:
    """Apply an action to each task. A task that rejects it is reported and does not stop the others."""
    changed = 0
    failures: list[str] = []
    for task_id in task_ids:
        try:
            with auth.transaction() as session:
                has_changed = action(session, db.now(session), task_id)
            changed += has_changed
        except (errors.Conflict, errors.NotFound, errors.PreconditionFailed, errors.Unavailable) as exc:
            failures.append(exc.message)
    if failures:
        flask.flash(f"{filters.count(len(failures), 'task')} not changed: {failures[0]}", "lasting")
    message = f"{filters.count(changed, 'task')} {verb}."
    if unchanged := len(task_ids) - len(failures) - changed:
        message += f" {UNCHANGED[verb]}: {filters.count(unchanged, 'task')}."
    return redirect_back(message, flask.url_for("ui.all_tasks"))


@blp.post("/tasks/pause-all")
def pause_all() -> flask.Response:
    """Pause all active tasks with a note, so that `resume_all` finds exactly these."""
    form_values.check_action_filters(flask.request.args, ())
    note = flask.request.form.get("note", "").strip()
    if blanks.is_blank(note):
        raise errors.Invalid(errors={"note": ["Enter a note, so that you can resume exactly these tasks."]})
    schemas.load(schemas.PauseSchema(), {"note": note})
    return _change_all("paused", lambda session, now: bulk.pause(session, now, {"state": TaskState.ACTIVE}, note))


@blp.post("/tasks/resume-all")
def resume_all() -> flask.Response:
    """Resume all tasks that were paused with a note."""
    form_values.check_action_filters(flask.request.args, ("note",))
    note = schemas.load(bulk_schemas.ResumeManySchema(), {"note": flask.request.args.get("note", "")})["note"]
    return _change_all("resumed", lambda session, now: bulk.resume(session, now, {"note": note}, "now"))


def _change_all(verb: str, step: Callable[[Session, datetime], bulk.BulkResult]) -> flask.Response:
    """Repeat a step, each in its own transaction, until all tasks are done or the time is up."""
    total, end = 0, time.monotonic() + ALL_SECONDS
    while True:
        try:
            with auth.transaction() as session:
                done_now = step(session, db.now(session))
        except errors.Unavailable:
            if not total:
                raise
            break  # the earlier batches are committed, and the last of them reported that there are more
        total += done_now.tasks
        if not done_now.more or time.monotonic() > end:
            break
    rest = " There are more. Repeat this for the rest." if done_now.more else ""
    return redirect_back(f"{filters.count(total, 'task')} {verb}.{rest}", flask.url_for("ui.all_tasks"))
