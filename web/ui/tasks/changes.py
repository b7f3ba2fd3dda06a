"""The changes of a task, the list of deleted tasks, and the buttons that undo a change or a deletion."""

from datetime import datetime
from typing import NamedTuple
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import db, errors, queries, schemas
from app.access import actors
from app.enums import Action, TaskState
from app.models import Task
from app.tasks import operations
from app.tasks.actions import restoring
from app.tasks.history import versions
from app.tasks.timing import chains
from punctual.errors import flat
from web.access import auth
from web.schemas.tasks.versions import RestoreSchema
from web.ui import once
from web.ui.rendering import blp, page, redirect
from web.ui.tasks import change_wording, selection, task_actions

MAX_CHANGES = 200
"""Number of changes on the page with all changes."""

MAX_DELETED = 500
"""Number of tasks on the page of deleted tasks. A search finds older ones."""


class Change(NamedTuple):
    """Something that a person or an app did to a task."""

    at: datetime
    by: str
    lines: list[change_wording.Line]
    version: int | None = None
    """The version that this change replaced, if it can be restored."""


def latest(session: Session, task: Task, limit: int) -> list[Change]:
    """Return the last changes of a task, newest first. An edit comes from its version, because that has all values."""
    entries = queries.audit(session, subject_id=str(task.id), limit=limit, after=None).items
    found, now = [], db.now(session)
    for kept in versions.of_task(session, task.id):
        lines = [change_wording.line(each) for each in versions.changes(kept)]
        version = None if restoring.would_run_at_once(task, kept, now) else kept.version
        found.append(Change(kept.replaced_at, kept.replaced_by, lines, version))
    edited_at = {change.at for change in found}
    actor = actors.current(session)
    shows_values = actor is None or not actor.is_restricted  # the task may have belonged to another team
    for entry in entries:
        if entry.action == Action.CHANGE and entry.at in edited_at:
            continue
        lines = change_wording.of_task_entry(entry, shows_values=shows_values)
        found.append(Change(entry.at, entry.actor_name, lines))
    return sorted(found, key=lambda change: change.at, reverse=True)[:limit]


@blp.get("/tasks/<uuid:task_id>/changes")
def show_changes(task_id: UUID) -> flask.Response:
    """Show who changed a task, when and how."""
    with auth.transaction() as session:
        task = queries.find_task(session, task_id)
        changes = latest(session, task, MAX_CHANGES)
    return page("changes", task=task, changes=changes, versions=versions)


@blp.post("/tasks/<uuid:task_id>/restore")
def restore_task(task_id: UUID) -> flask.Response:
    """Bring back a deleted task or an earlier version, and show the task."""
    version = schemas.load(RestoreSchema(), {"version": flask.request.args.get("version", type=int)})["version"]
    if version is None and "version" in flask.request.args:
        raise errors.Malformed("The version must be a number.")
    address = flask.url_for("ui.show_task", task_id=task_id)
    try:
        return _restore_once(task_id, version, address)
    except (errors.Invalid, errors.Conflict) as exc:
        return redirect(f"Nothing was restored. {_reasons(exc)}", address, "lasting")


@once.view
def _restore_once(task_id: UUID, version: int | None, address: str) -> flask.Response:
    with auth.transaction() as session:
        saved = operations.restore(session, db.now(session), task_id, version)
    for warning in saved.warnings:
        flask.flash(warning[:300], "lasting")
    return redirect(_message(saved.task, version), address)


@blp.get("/tasks/deleted")
def deleted_tasks() -> flask.Response:
    """List the tasks that people and apps have deleted, the latest first."""
    search = flask.request.args.get("search", "").replace("\0", "").strip()
    with auth.transaction() as session:
        deletions = restoring.last_deleted(session, search, MAX_DELETED)
    return page("deleted", deletions=deletions, search=search, is_cut=len(deletions) == MAX_DELETED)


@blp.post("/tasks/deleted")
def restore_tasks() -> flask.Response:
    """Bring back the selected tasks, predecessors first."""
    with auth.transaction() as session:
        task_ids = chains.followers_first(session, selection.task_ids())
    return task_actions.change_each(task_ids[::-1], "restored", _restore)


def _restore(session: Session, now: datetime, task_id: UUID) -> bool:
    name = queries.find_task(session, task_id).name
    try:
        operations.restore(session, now, task_id, None)
    except (errors.Invalid, errors.Conflict, errors.Forbidden) as exc:
        raise errors.Conflict(f"{name}: {_reasons(exc)}") from exc
    return True


def _reasons(error: errors.PunctualError) -> str:
    """Return the sentences of an error. They must fit into the cookie of the session."""
    sentences = [sentence for _, sentence in flat(error.errors)]
    return (" ".join(sentences) or error.message)[:500]


def _message(task: Task, version: int | None) -> str:
    if version is not None:
        return f"{task.name} is as it was before that change."
    if task.state == TaskState.ACTIVE:
        return f"{task.name} restored."
    return f"{task.name} restored. It is {task.state}."
