"""Maintenance: pause all tasks with a note, and resume exactly these."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import flask

from app import clock, errors, schemas
from app.enums import TaskState
from app.tasks.actions import bulk
from punctual.text import blanks
from web.schemas import bulk as bulk_schemas
from web.shards import bulk as shard_bulk
from web.ui import filters, form_values, previews, refusals, rendering
from web.ui.rendering import blp, page, redirect, redirect_back
from web.ui.tasks import task_actions

TIME_LIMIT = 3.0
"""Seconds after which a request stops changing tasks, and returns a page that shows the progress and continues."""

Step = Callable[..., bulk.BulkResult]


@dataclass(kw_only=True)
class Progress:
    """The work of one click, which may take several requests."""

    tasks: int
    warnings: list[str]
    end: float
    is_interrupted: bool = False

    @classmethod
    def of_request(cls) -> "Progress":
        form = flask.request.form
        tasks = max(0, form.get("done", 0, type=int))
        return cls(tasks=tasks, warnings=form.getlist("warning"), end=clock.monotonic() + TIME_LIMIT)

    def repeat(self, step: Step) -> bool:
        """Repeat a step, each in its own transaction. Return whether no task is left."""
        while True:
            try:
                result = shard_bulk.change_tasks(step)
            except errors.Unavailable:
                if not self.tasks:
                    raise
                self.is_interrupted = True  # the earlier batches are committed
                return False
            self.tasks += result.tasks
            self.warnings = [*self.warnings, *result.warnings][: task_actions.MAX_WARNINGS]
            if not result.more or clock.monotonic() > self.end:
                return not result.more


@blp.get("/maintenance")
def show_maintenance() -> flask.Response:
    """Show the form that starts a maintenance, or that changes the one with the note in the address."""
    return page("maintenance", note=flask.request.args.get("note"), zone=rendering.zone())


@blp.post("/tasks/pause-all")
def pause_all() -> flask.Response:
    """Start a maintenance, or change the one with this note. Active tasks join it, unless the form keeps them."""
    form_values.check_action_filters(flask.request.args, ("maintenance",))
    progress, overview = Progress.of_request(), flask.url_for("ui.overview")
    refusals.use_labels(note="Reason", until="End")
    note, until, since = _note(), task_actions.pause_end(), task_actions.resume_from() or "now"
    change = partial(bulk.change_maintenance, note=note, until=until, since=since)
    was_changed = False
    if flask.request.form.get("verb") != "paused":  # otherwise an earlier request has finished this step
        if not progress.repeat(change):
            return _show_unfinished(progress, "changed", change, overview)
        was_changed, progress.tasks = progress.tasks > 0, 0
    # the form of a new maintenance counts no tasks: it promises that none stays active
    active = {"state": TaskState.ACTIVE, "as_of": previews.as_of() if "active" in flask.request.form else None}
    pause = partial(bulk.pause, filters=active, note=note, until=until, since=since)
    if flask.request.form.get("active") != "keep" and not progress.repeat(pause):
        return _show_unfinished(progress, "paused", pause, overview)
    if progress.tasks:
        return redirect(f"{filters.count(progress.tasks, 'task')} paused.", overview)
    return redirect("Maintenance changed." if was_changed else "Nothing was changed.", overview)


@blp.post("/tasks/resume-all")
def resume_all() -> flask.Response:
    """Resume all tasks that were paused with a note, or only those of the maintenance with this note."""
    args = flask.request.args
    form_values.check_action_filters(args, ("note", "maintenance", "from"))
    name = "maintenance" if "maintenance" in args else "note"
    note = schemas.load(bulk_schemas.ResumeManySchema(), {"note": args.get(name, "")})["note"]
    progress, tasks_page = Progress.of_request(), flask.url_for("ui.all_tasks")
    resume = partial(bulk.resume, filters={name: note, "as_of": previews.as_of()}, since=task_actions.resume_from())
    if not progress.repeat(resume):
        return _show_unfinished(progress, "resumed", resume, tasks_page)
    task_actions.flash_warnings(progress.warnings)
    return redirect_back(f"{filters.count(progress.tasks, 'task')} resumed.", tasks_page)


def _note() -> str:
    # an existing note comes in the address, because browsers change the line breaks of fields
    note = flask.request.args.get("maintenance") or flask.request.form.get("note", "").strip()
    if blanks.is_blank(note):
        raise errors.Invalid(errors={"note": ["Enter a reason, so that you can resume exactly these tasks."]})
    schemas.load(schemas.PauseSchema(), {"note": note})
    return note


def _show_unfinished(progress: Progress, verb: str, step: Step, otherwise: str) -> flask.Response:
    """Show the progress in a form that repeats this request. After an outage, leave the repetition to the user."""
    if not progress.is_interrupted:
        with suppress(errors.Unavailable):
            left = shard_bulk.change_tasks(partial(step, dry_run=True), is_dry=True)
            assert isinstance(left, bulk.DryResult)
            fields = flask.request.form.copy()
            fields["verb"], fields["done"] = verb, str(progress.tasks)
            fields.setlist("warning", progress.warnings)
            return page("progress", verb=verb, done=progress.tasks, total=progress.tasks + left.total, fields=fields)
    task_actions.flash_warnings(progress.warnings)
    message = f"{filters.count(progress.tasks, 'task')} {verb}. There are more. Repeat this for the rest."
    return redirect(message, rendering.safe_address(flask.request.form.get("back")) or otherwise, "lasting")
