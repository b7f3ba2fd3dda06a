"""Maintenance: pause all tasks with a note, and resume exactly these."""

from collections.abc import Callable
from datetime import datetime
from functools import partial

import flask
from sqlalchemy.orm import Session

from app import clock, errors, schemas
from app.enums import TaskState
from app.tasks import bulk
from punctual.text import blanks
from web.schemas import bulk as bulk_schemas
from web.shards import bulk as shard_bulk
from web.ui import filters, form_values, rendering
from web.ui.rendering import blp, page, redirect, redirect_back
from web.ui.tasks import task_actions

TIME_LIMIT = 20.0
"""Seconds after which a request stops pausing or resuming tasks, and reports that some are left."""

Step = Callable[[Session, datetime], bulk.BulkResult]


@blp.get("/maintenance")
def show_maintenance() -> flask.Response:
    """Show the form that starts a maintenance, or that changes the one with the note in the address."""
    return page("maintenance", note=flask.request.args.get("note"), zone=rendering.zone())


@blp.post("/tasks/pause-all")
def pause_all() -> flask.Response:
    """Start a maintenance, or change the one with this note. Active tasks join it, unless the form keeps them."""
    form_values.check_action_filters(flask.request.args, ("maintenance",))
    try:
        note, until, since = _note(), task_actions.pause_end(), task_actions.resume_from() or "now"
        changed, more = _repeat(partial(bulk.change_maintenance, note=note, until=until, since=since))
        paused = 0
        if flask.request.form.get("active") != "keep" and not more:
            active = {"state": TaskState.ACTIVE}
            paused, more = _repeat(partial(bulk.pause, filters=active, note=note, until=until, since=since))
    except errors.Invalid as exc:
        return rendering.back_to_dialog(exc)
    if paused:
        message = f"{filters.count(paused, 'task')} paused."
    else:
        message = "Maintenance changed." if changed else "Nothing was changed."
    return redirect(message + _rest(more=more), flask.url_for("ui.overview"))


@blp.post("/tasks/resume-all")
def resume_all() -> flask.Response:
    """Resume all tasks that were paused with a note, or only those of the maintenance with this note."""
    args = flask.request.args
    form_values.check_action_filters(args, ("note", "maintenance", "from"))
    name = "maintenance" if "maintenance" in args else "note"
    note = schemas.load(bulk_schemas.ResumeManySchema(), {"note": args.get(name, "")})["note"]
    resumed, more = _repeat(partial(bulk.resume, filters={name: note}, since=task_actions.resume_from()))
    message = f"{filters.count(resumed, 'task')} resumed."
    return redirect_back(message + _rest(more=more), flask.url_for("ui.all_tasks"))


def _note() -> str:
    # an existing note comes in the address, because browsers change the line breaks of fields
    note = flask.request.args.get("maintenance") or flask.request.form.get("note", "").strip()
    if blanks.is_blank(note):
        raise errors.Invalid(errors={"note": ["Enter a reason, so that you can resume exactly these tasks."]})
    schemas.load(schemas.PauseSchema(), {"note": note})
    return note


def _repeat(step: Step) -> tuple[int, bool]:
    """Repeat a step, each in its own transaction. Return the number of changed tasks, and whether some are left."""
    total, end = 0, clock.monotonic() + TIME_LIMIT
    while True:
        try:
            result = shard_bulk.change_tasks(step)
        except errors.Unavailable:
            if not total:
                raise
            return total, True  # the earlier batches are committed
        total += result.tasks
        task_actions.flash_warnings(result.warnings)
        if not result.more or clock.monotonic() > end:
            return total, result.more


def _rest(*, more: bool) -> str:
    return " There are more. Repeat this for the rest." if more else ""
