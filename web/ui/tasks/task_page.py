"""The page of a task with its history, and actions on one task."""

from collections.abc import Sequence
from itertools import groupby
from typing import Any
from uuid import UUID

import flask
from markupsafe import Markup
from sqlalchemy.orm import Session

from app import db, queries, redaction, schemas
from app.enums import WITHOUT_TASK, IncidentKind, Role, RunState, TaskState
from app.models import Run, Task
from app.monitoring.statistics import durations
from app.notifications import contacts, deliveries
from app.problems import diagnosis
from app.runs import limits, other_arguments
from app.schedule_sync import health as source_health
from app.tasks import locking, operations
from app.tasks.actions import extra_runs, restoring
from app.tasks.actions import skips as task_skips
from app.tasks.actions.bulk_retries import Selection
from app.tasks.timing import chains, upcoming
from punctual import schedule_types
from web.access import auth
from web.ui import charts, filters, form_values, once, refusals, rendering
from web.ui.fields import run_dialog, wording
from web.ui.incidents import failed_runs
from web.ui.rendering import blp, page, redirect, redirect_back
from web.ui.tasks import changes, pipeline, skips, task_actions

HISTORY = 60
"""Number of runs in the chart of a task."""

RUNS = 12
"""Number of runs in the table of a task."""

MIN_FOLDED = 3
"""Consecutive runs with the same problem from which they share a row."""

INCIDENTS = 5
"""Number of incidents on the page of a task."""

CHANGES = 5
"""Number of changes on the page of a task. Viewers do not see them."""


@blp.get("/tasks/<uuid:task_id>")
def show_task(task_id: UUID) -> flask.Response:
    """Show a task with its next and past runs, incidents and changes."""
    may_audit = auth.may(Role.OPERATOR)
    with auth.transaction() as session:
        now = db.now(session)
        incidents = queries.incidents(session, task_id=task_id, limit=INCIDENTS, after=None).items
        notified = deliveries.of_incidents(session, incidents)
        if incidents and incidents[0].subject in WITHOUT_TASK:
            return page("system_problem", incidents=incidents, notified=notified)
        task = queries.find_task(session, task_id)
        detail = queries.task_detail(session, task_id) if task.state != TaskState.DELETED else None
        selections = [
            Selection(since=each.scheduled_for, until=each.last_slot, task_id=task_id)
            for each in incidents
            if each.kind == IncidentKind.FAILED and not each.closed_at and each.scheduled_for and each.last_slot
        ]
        failed = failed_runs(session, selections)
        runs = queries.runs(session, task_id=task_id, limit=RUNS, after=None).items
        times = queries.durations(session, runs)
        can_restore = task.state == TaskState.DELETED and not restoring.is_revoked(task)
        unsaved = _unsaved_repair(session, task, runs)
        history = queries.history(session, task_id, HISTORY)
        outages = [each for each in diagnosis.find_outages(session, now) if each.stops(task)]
        deleted_limits = limits.unknown_names(session, {task.limit}) if task.limit else ()
        lines = wording.settings(task, contacts.defaults(session), deleted_limits=deleted_limits)
        slow = durations.slow_tasks(session, now, task_id)
        earlier = chains.predecessors(session, task)
        coming = skips.coming(session, task, now, earlier)
        has_pipeline, following = pipeline.summary(session, task)
        source = source_health.of_task(session, now, task)
        last_changes = changes.latest(session, task, CHANGES) if may_audit else []
        arguments: dict[str, Any] = {"args": task.args, "kwargs": task.kwargs}
        if schedule_types.of(task.schedule).is_on_demand:  # every run opens its dialog, and screens get shared
            arguments = redaction.mask_fields(arguments)
        form = run_dialog.fill(session, task.target, **arguments)
    zone = rendering.zone().key
    left_out = sum(run.state == RunState.SKIPPED and not run.had_nothing_to_do for run in runs)
    last_runs = queries.Outcomes([run.state for run in reversed(runs)], None, left_out)
    return page(
        "task",
        task=task,
        detail=detail,
        runs=runs,
        durations=times,
        failed=failed,
        outages=outages,
        condition=wording.status(task, detail.health, last_runs, outages) if detail and detail.health else task.state,
        left_out=left_out,
        lines=lines,
        repeats=_repeats(runs),
        slow=slow,
        chart=charts.history(history, HISTORY, lambda run: flask.url_for("ui.show_run", run_id=run.id)),
        oldest=history[0].scheduled_for if history else None,
        incidents=incidents,
        notified=notified,
        coming=[(each, filters.exact(each.slot, zone)) for each in coming],
        next_run=next((each.slot for each in coming if not each.skipped_by), None),
        can_skip=task_skips.can_skip(task, earlier),
        can_restore=can_restore,
        unsaved=unsaved,
        has_pipeline=has_pipeline,
        following=following,
        zone=zone,
        changes=last_changes,
        source=source,
        form=form,
    )


@blp.post("/tasks/<uuid:task_id>/pause")
@once.view
def pause_task(task_id: UUID) -> flask.Response:
    """Pause a task with an optional note and end."""
    refusals.use_labels(note="Reason", until="Until")
    with auth.transaction() as session:
        was_paused = queries.task(session, task_id).has_pause
        has_changed = task_actions.pause(session, db.now(session), task_id, leaves_maintenance=True)
        task = queries.task(session, task_id)
    if not has_changed:  # without Undo, which would end somebody else's pause
        return redirect_back(f"{task.name} is already paused, and keeps its note.", _address(task_id))
    if was_paused:
        return redirect_back(f"{task.name} no longer resumes with the maintenance.", _address(task_id))
    if task.disabled_reason:  # without Undo, which would also enable an imported task
        return redirect_back(f"{task.name} stays paused even if its entry is enabled.", _address(task_id))
    undo = flask.url_for("ui.resume_task", task_id=task_id)
    end = f" until {filters.exact(task.resumes_at, rendering.zone().key)}" if task.resumes_at else ""
    message = Markup('{} paused{}. <button form="act" formaction="{}">Undo</button>').format(task.name, end, undo)
    return redirect_back(message, _address(task_id))


@blp.post("/tasks/<uuid:task_id>/resume")
@once.view
def resume_task(task_id: UUID) -> flask.Response:
    """Resume a task. The form decides whether missed slots are skipped or caught up."""
    since = task_actions.resume_from()
    with auth.transaction() as session:
        saved = operations.resume(session, db.now(session), task_id, since)
    task = saved.task
    task_actions.flash_warnings(saved.warnings)
    if task.disabled_reason:
        return redirect_back(f"{task.name} stays paused until its app enables it. {task.note}", _address(task_id))
    return redirect_back(f"{task.name} resumed.", _address(task_id))


@blp.post("/tasks/<uuid:task_id>/run")
@once.view
def run_task(task_id: UUID) -> flask.Response:
    """Run a task now, with its own or with other arguments, and show the run."""
    with auth.transaction() as session:
        fields = run_dialog.read(session, task_id)
        now, task = db.now(session), locking.lock(session, task_id)
        started = operations.run(session, now, task_id, fields, shown=task)
    task_actions.flash_warnings(started.argument_warnings)  # the run's page shows the effects
    return redirect("Run started.", flask.url_for("ui.show_run", run_id=started.run.id))


@blp.post("/tasks/<uuid:task_id>/delete")
@once.view
def delete_task(task_id: UUID) -> flask.Response:
    """Delete a task but keep its runs."""
    with auth.transaction() as session:
        task_actions.delete(session, db.now(session), task_id)
    undo = flask.url_for("ui.restore_task", task_id=task_id)
    message = Markup('Task deleted. Its past runs are kept. <button form="act" formaction="{}">Undo</button>')
    return redirect(message.format(undo), flask.url_for("ui.all_tasks"))


@blp.post("/tasks/<uuid:task_id>/backfill")
def backfill_task(task_id: UUID) -> flask.Response:
    """Run a task for past slots that have no run. The first request only counts them and asks for confirmation."""
    refusals.use_labels(since="From", until="To")
    form = flask.request.form
    zone = form.get("zone") or "UTC"
    texts = {name: form_values.parse_local_time(form.get(name, ""), zone, name) for name in ("since", "until")}
    fields = schemas.load(schemas.BackfillSchema(), texts)
    with auth.bulk_transaction() as session:
        task, now = queries.task(session, task_id), db.now(session)
        slots = upcoming.slots_without_runs(session, now, task, **fields)
        # the preview fixes the end of the period, so other times can come only from a changed task or calendar
        is_same_task = form.get("version", task.version, int) == task.version
        if not is_same_task or len(slots) > form.get("confirmed", -1, int):
            period = fields | {"until": max(fields["since"], min(fields["until"], now))}
            return page("backfill", task=task, slots=slots, period=period)
        extra_runs.backfill(session, now, task_id, slots)
    if not slots:
        return redirect_back("No run was started, because each of these times now has a run.", _address(task_id))
    return redirect_back(f"{filters.count(len(slots), 'run')} will start within seconds.", _address(task_id))


def _unsaved_repair(session: Session, task: Task, runs: Sequence[Run]) -> Run | None:
    """Return the run that has succeeded with other arguments, if the last run with those of the task failed."""
    repair: Run | None = None
    for run in runs:
        if run.state not in {RunState.SUCCEEDED, RunState.FAILED}:
            continue
        if not other_arguments.differ(run, task):
            is_needed = repair and run.state == RunState.FAILED and other_arguments.are_unsaved(session, repair, task)
            return repair if is_needed else None
        if repair is None and run.state == RunState.SUCCEEDED:
            repair = run
    return None


def _repeats(runs: Sequence[Run]) -> dict[UUID, list[Run]]:
    """Return the rows of the table by their newest run. Runs that failed or were skipped in the same way share one."""

    def problem(run: Run) -> object:
        if run.state not in {RunState.FAILED, RunState.SKIPPED}:
            return run.id
        error = run.error
        return run.reason, error and filters.error_kind(f"{error['type']}: {error['message']}", error.get("cause"))

    rows: dict[UUID, list[Run]] = {}
    for same in (list(group) for _, group in groupby(runs, problem)):
        rows |= {same[0].id: same} if len(same) >= MIN_FOLDED else {run.id: [run] for run in same}
    return rows


def _address(task_id: UUID) -> str:
    return flask.url_for("ui.show_task", task_id=task_id)
