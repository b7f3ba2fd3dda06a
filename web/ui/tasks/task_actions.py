"""Actions on the selected tasks of the list."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from uuid import UUID

import flask
from markupsafe import Markup
from sqlalchemy.orm import Session

from app import db, errors, queries, schemas, shards
from app.enums import Role
from app.obstacles import inspection
from app.tasks import lifecycle, locking
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing
from app.tasks.timing import chains
from app.tasks.warnings import consequences
from web.access import auth, routes
from web.ui import filters, form_values, once, refusals, rendering
from web.ui.rendering import blp, page, redirect_back, safe_address
from web.ui.tasks import pauses, selection

MAX_WARNINGS = 3

Act = Callable[[Session, datetime, UUID], bool]
"""Applies an action to a task. Returns False if the task is already in the wanted state."""


def _run(session: Session, now: datetime, task_id: UUID) -> bool:
    try:
        once.act(lambda: str(extra_runs.run(session, now, task_id, None, None).id), str(task_id))
    except errors.Invalid as exc:  # it concerns only this task, so the other selected tasks must still run
        raise errors.Conflict(exc.message) from exc
    return True


def pause(session: Session, now: datetime, task_id: UUID, *, leaves_maintenance: bool = False) -> bool:
    """Pause an active task with the note and end of the form. A paused task keeps its note and end.

    With `leaves_maintenance`, a task in maintenance stays paused after that maintenance.
    """
    fields = schemas.load(schemas.PauseSchema(), {"note": flask.request.form.get("note", "").strip() or None})
    until = pause_end()
    task = locking.lock(session, task_id)
    if task.has_pause and not (leaves_maintenance and task.maintenance):
        return False
    pausing.pause(session, now, task_id, fields["note"], until=until)
    return True


def pause_end() -> datetime | None:
    """Return the end of the pause in the form. May raise Invalid."""
    text = form_values.parse_local_time(flask.request.form.get("until", ""), rendering.zone().key, "until")
    until: datetime | None = schemas.load(schemas.PauseSchema(), {"until": text})["until"]
    return until


def _resume(versions: Mapping[UUID, int], session: Session, now: datetime, task_id: UUID) -> bool:
    """Resume a task, unless it has changed since its pause was checked: somebody may have paused it again."""
    if task_id not in versions:
        queries.task(session, task_id)  # reports a deleted task
        return False
    task = locking.lock(session, task_id, versions[task_id])
    if not task.has_pause:
        raise errors.Conflict(f"{task.name} is not paused in Punctual, but its entry is disabled.")
    pausing.resume_all(session, now, [task], resume_from())
    flash_warnings(inspection.summarize(session, [task]))
    return True


def flash_warnings(warnings: Sequence[str]) -> None:
    """Show the first warnings of a request. The session cookie has no room for more."""
    shown = flask.g.setdefault("shown_warnings", [])
    for warning in warnings[: MAX_WARNINGS - len(shown)]:
        shown.append(warning)
        flask.flash(warning[:300], "lasting")


def resume_from() -> pausing.Since | None:
    """Return the request's choice about the slots of a pause, or None if it has none."""
    chosen = flask.request.values.get("from")
    since: pausing.Since | None = schemas.load(schemas.ResumeSchema(), {"from": chosen} if chosen else {})["since"]
    return since


def delete(session: Session, now: datetime, task_id: UUID) -> bool:
    task = lifecycle.delete(session, now, task_id)
    flash_warnings(consequences.join(consequences.of_deletion(session, [task])))
    return True


ACTIONS: dict[str, tuple[Role, str, Act]] = {
    "run": (Role.OPERATOR, "started", _run),
    "pause": (Role.OPERATOR, "paused", pause),
    "delete": (Role.EDITOR, "deleted", delete),
}
"""Actions on selected tasks that need no further question: the required role, the verb in the message, the function."""

UNCHANGED = {"paused": "Already paused, and left unchanged", "resumed": "Not paused"}
"""For each verb, the message about tasks that were already in the wanted state."""


@blp.post("/tasks/selection")
def change_selected_tasks() -> flask.Response:
    """Apply an action to each selected task."""
    refusals.use_labels(note="Reason for the pause", until="Until")
    name = flask.request.values.get("action", "")
    if name == "resume":
        return _resume_selected()
    if name not in ACTIONS:
        raise errors.Malformed("Choose an action for the selected tasks.")
    role, verb, action = ACTIONS[name]
    auth.require_role(role)
    task_ids = selection.task_ids()
    if name == "delete":
        with auth.transaction() as session:
            task_ids = chains.followers_first(session, task_ids)
    return change_each(task_ids, verb, action)


def _resume_selected() -> flask.Response:
    """Resume the selected tasks, or first ask which of their pauses should end."""
    task_ids = selection.task_ids()
    if "confirmed" in flask.request.form:
        versions = pauses.parse_versions(flask.request.form.getlist("pause"))
        return change_each(list(versions), "resumed", partial(_resume, versions))
    with auth.transaction() as session:
        found = pauses.find(session, task_ids)
    if pauses.need_confirmation(found, len(task_ids)):
        back = safe_address(flask.request.form.get("back")) or flask.url_for("ui.all_tasks")
        return page("resume", pauses=found, suggested=pauses.suggested(found), back=back)
    return change_each(task_ids, "resumed", partial(_resume, found[0].versions if found else {}))


def change_each(task_ids: Sequence[UUID], verb: str, action: Act) -> flask.Response:
    """Apply an action to each task. A task that rejects it is reported and does not stop the others."""
    changed = 0
    failures: list[str] = []
    for task_id in task_ids:
        try:
            with routes.in_shard(shards.of_task(task_id)), auth.transaction() as session:
                has_changed = action(session, db.now(session), task_id)
            changed += has_changed
        except (errors.Conflict, errors.NotFound, errors.PreconditionFailed, errors.Unavailable) as exc:
            failures.append(exc.message)
    if failures:
        flask.flash(f"{filters.count(len(failures), 'task')} not changed: {failures[0]}", "lasting")
    message = f"{filters.count(changed, 'task')} {verb}."
    if unchanged := len(task_ids) - len(failures) - changed:
        message += f" {UNCHANGED[verb]}: {filters.count(unchanged, 'task')}."
    if verb == "deleted" and changed:
        message = Markup('{} <a href="{}">Restore</a>').format(message, flask.url_for("ui.deleted_tasks"))
    return redirect_back(message, flask.url_for("ui.all_tasks"))
