"""The pages of runs: the list, and each run with its timeline, errors and actions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from itertools import takewhile
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import clock, db, errors, models, queries, schemas
from app.enums import OPEN, Action, Role, RunState
from app.json_values import format_time
from app.models import Run
from app.monitoring import nodes
from app.monitoring.statistics import durations
from app.queries.output import whole_text
from app.runs import cancelling, other_arguments
from app.schedules import timezones
from app.schemas.fields import Choice, Text
from app.tasks import locking, operations
from app.tasks.actions import bulk_cancellations, bulk_retries
from app.tasks.timing import chains
from app.tasks.warnings import consequences
from web.access import auth
from web.incoming import lists
from web.schemas import common as web_schemas
from web.shards import bulk as shard_bulk
from web.ui import charts, form_values, once, previews, rendering, target_choices, timelines
from web.ui.fields import run_dialog
from web.ui.filters import count, error_kind, exact
from web.ui.rendering import blp, page, redirect, redirect_back
from web.ui.tasks import task_actions

LIMIT = 50

HISTORY = 30
"""Number of runs in the chart of a run."""

PRINTED = 4
"""Number of past attempts whose output the page of a run shows."""

PACES = ("1", "10", "50", "200")
"""How many runs a bulk retry can start per second."""

PERIODS = {"1h": timedelta(hours=1), "24h": timedelta(days=1), "7d": timedelta(days=7)}

PERIOD = timedelta(days=1)
"""Period that the list covers at first. Lists of open runs, and of one task or cause, cover all times."""

TABS = {
    "failed": (RunState.FAILED,),
    "running": (RunState.RUNNING,),
    "waiting": (RunState.PENDING, RunState.QUEUED, RunState.RETRYING),
    "succeeded": (RunState.SUCCEEDED,),
    "cancelled": (RunState.CANCELLED,),
    "skipped": (RunState.SKIPPED,),
}
"""The states of the runs in each tab of the list."""

FILTERS = ("states", "task_id", "target", "cause", "q", "since", "until")
"""The filters that also apply to counts and retries."""

COUNTED_TABS = ("failed", "running", "waiting")
MAX_COUNTED = 1_000
"""Maximum number of runs that a tab counts."""

NONE_RETRIED = "No run was retried. These runs have not failed, were already retried, or belong to deleted tasks."
NONE_CANCELLED = "No run was cancelled. These runs have changed their status, or are already being cancelled."


class FilterSchema(web_schemas.RunsQuerySchema):
    """The filters of the list. The page shows an error for each invalid one and still lists runs."""

    state = Choice(TABS)
    target = Text(0, 255)
    cause = Text(1, 2000)
    q = Text(0, 200)
    period = Choice(["all"])

    def __init__(self) -> None:
        super().__init__(exclude=["with_durations"])  # the page always shows them


@blp.get("/runs")
def all_runs() -> flask.Response:
    """List runs, newest slot first."""
    zone = rendering.zone().key
    query = form_values.with_instants(rendering.query_parameters(), zone)
    now = clock.now().replace(microsecond=0, second=0)
    recent = {} if query.keys() & {"task_id", "cause", "since", "until", "period"} else {"since": now - PERIOD}
    filters, problems = form_values.filters(FilterSchema(), query, since="Scheduled from", until="To")
    filters.pop("period", None)
    tab = filters.pop("state", None)
    run_filters = _in_tab(filters, tab, recent)
    task = None
    if run_filters.get("task_id"):
        with auth.transaction() as session:  # not `reading`: a replica may not have a new task yet
            task = queries.find_task(session, run_filters["task_id"])
    run_page = lists.read(queries.runs, run_filters | {"limit": LIMIT}, lists.RUNS)
    matching = None
    with auth.reading() as session:
        times = queries.durations(session, run_page.items)
        targets = target_choices.for_filters(session)
        counts = {
            name: queries.count_runs(session, MAX_COUNTED + 1, **_filters(_in_tab(filters, name, recent)))
            for name in COUNTED_TABS
        }
        if tab == "failed" and auth.may(Role.OPERATOR):
            matching = bulk_retries.count_matching(session, **_filters(run_filters))
    periods = [(name, format_time(now - period)) for name, period in PERIODS.items()]
    return page(
        "runs",
        runs=run_page,
        durations=times,
        targets=targets,
        query=query | ({"since": format_time(run_filters["since"])} if "since" in run_filters else {}),
        tabs=[None, *TABS],
        tab=tab,
        counts=counts,
        max_counted=MAX_COUNTED,
        problems=problems,
        task=task,
        times=form_values.period(run_filters, zone),
        periods=periods,
        matching=matching,
        paces=PACES,
    )


@blp.get("/runs/<uuid:run_id>")
def show_run(run_id: UUID) -> flask.Response:
    """Show a run: its error, output and timeline, and the runs of its task before it."""
    with auth.transaction() as session:
        now = db.now(session)
        detail = queries.run(session, run_id)
        run = detail.run
        task = queries.find_task(session, run.task_id)
        history = queries.history(session, task.id, HISTORY, until=run.scheduled_for)
        causes = queries.shared_causes(session, task.id) if run.state == RunState.FAILED else {}
        usual = durations.task_durations(session, [task.id]).get(task.id)
        has_worker = run.state != RunState.QUEUED or run.queue in nodes.served_queues(session)
        earlier = [(past.attempt, queries.output(session, run, past.attempt)) for past in detail.attempts[-PRINTED:]]
        args, kwargs = queries.arguments(session, run, task)
        cause, caused = chains.neighbours(session, run)
        awaited = chains.awaited_tasks(session, kwargs) if task.is_wait and run.target == task.target else {}
        arguments: dict[str, Any] = {"args": task.args, "kwargs": task.kwargs} | queries.own_arguments(run)
        is_unsaved = other_arguments.are_unsaved(session, run, task)
        # also for an open run, which may fail while it is watched
        form = run_dialog.fill(session, task.target, **arguments) if run.state != RunState.SUCCEEDED else None
        cancelled_by = _cancelled_by(session, run)
        repeat = other_arguments.find_repeat(session, run) if run.state == RunState.FAILED else None
        effects = consequences.of_run(session, run, now)
    place = next(number for number, each in enumerate(history) if each.id == run.id)
    attempts = [*detail.attempts, *(SimpleNamespace(**each) for each in schemas.current_attempt(detail))]
    values: dict[str, Any] = {
        "run": run,
        "task": task,
        "attempts": attempts,
        "outputs": [(number, each.lines) for number, each in [*earlier, (run.attempt, detail.output)] if each.lines],
        "progress": detail.output.progress,
        "zone": rendering.zone(),
        "timeline": timelines.timeline(run, attempts, now),
        "previous": history[place - 1] if place else None,
        "following": history[place + 1] if place + 1 < len(history) else None,
        "chart": charts.history(history[: place + 1], HISTORY, lambda each: _address(each.id)),
        "oldest": history[0].scheduled_for,
        "streak": streak(history[: place + 1]),
        "causes": causes,
        "cause": cause,
        "caused": caused,
        "awaited": awaited,
        "response": _response(run),
        "usual": usual,
        "call": SimpleNamespace(target=run.target, args=args, kwargs=kwargs),
        "form": form,
        "duration": history[place].duration,
        "cancelled_by": cancelled_by,
        "planned_for": exact(run.planned_for or run.scheduled_for, timezones.find(models.timezone_of(task)) or "UTC"),
        "uses_scheduled_for": "scheduled_for" in str(arguments).lower(),
        "repeat": repeat,
        "effects": effects,
        "is_unsaved": is_unsaved,
        "is_open": run.state in OPEN,
        "has_worker": has_worker,
        "tab": flask.request.args.get("tab"),
    }
    return page("run", **values)


@blp.get("/runs/<uuid:run_id>/output")
def show_output(run_id: UUID) -> flask.Response:
    """Return the whole output of an attempt, of which the run's page has only the start and the end."""
    with auth.transaction() as session:
        run = queries.run(session, run_id).run
        attempt = flask.request.args.get("attempt", run.attempt, int)
        if not 1 <= attempt <= run.attempt:
            raise errors.NotFound(f"This run has {count(run.attempt, 'attempt')}.")
        text, _ = whole_text(session, run, attempt)
    response = flask.Response(text, content_type="text/plain; charset=utf-8")
    if flask.request.args.get("download"):
        response.headers.set("Content-Disposition", "attachment", filename=f"run-{run_id.hex[:8]}-{attempt}.log")
    return response


@blp.post("/runs/<uuid:run_id>/cancel")
@once.view
def cancel_run(run_id: UUID) -> flask.Response:
    with auth.transaction() as session:
        run = cancelling.cancel(session, db.now(session), run_id)
    ended = "Run cancelled." if run.state == RunState.CANCELLED else "Retry cancelled."
    return redirect_back(ended if run.finished_at else "Cancelling…", _address(run_id))


@blp.post("/runs/<uuid:run_id>/retry")
@once.view
def retry_run(run_id: UUID) -> flask.Response:
    """Retry a run, or show a new one with other arguments."""
    with auth.transaction() as session:
        fields = run_dialog.read(session, queries.run(session, run_id).run.task_id)
        session.expunge_all()  # the retry must read the run after locking it
        started = operations.retry(session, db.now(session), run_id, fields)
    task_actions.flash_warnings(started.argument_warnings)  # the run's page shows the effects
    if started.run.id == run_id:
        return redirect_back("Retry started.", _address(run_id))
    return redirect("Run started.", _address(started.run.id))


@blp.post("/runs/<uuid:run_id>/save-arguments")
@once.view
def save_arguments(run_id: UUID) -> flask.Response:
    """Give a task the arguments of one of its runs, unless the task has changed since the page was shown."""
    version = flask.request.args.get("version", type=int)
    with auth.transaction() as session:
        run = queries.run(session, run_id).run
        task = locking.lock(session, run.task_id, version)
        if not other_arguments.differ(run, task):
            raise errors.Conflict("This run has no other arguments than its task. Nothing was changed.")
        saved = operations.change(session, db.now(session), task.id, queries.own_arguments(run))
    task_actions.flash_warnings(saved.warnings)
    return redirect(f"{task.name} saved.", flask.url_for("ui.show_task", task_id=task.id))


@blp.post("/runs/cancel")
def cancel_runs() -> flask.Response:
    """Cancel the selected runs, or all open runs that match the filters in the address."""
    result = shard_bulk.change_runs(partial(bulk_cancellations.cancel, **_selected()))
    return redirect_back(_done(result), flask.url_for("ui.all_runs"))


def _selected() -> dict[str, Any]:
    if not flask.request.args:
        return {"run_ids": form_values.selected_ids(flask.request.form.getlist("run"))}
    schema = FilterSchema()
    form_values.check_action_filters(flask.request.args, schema.fields)
    filters = schemas.load(schema, flask.request.args.to_dict())
    if filters.keys().isdisjoint({"state", *FILTERS}):
        raise errors.Malformed("Select runs, or filter the list. Nothing was changed.")
    return _filters(_in_tab(filters, filters.get("state"), {})) | {"as_of": previews.as_of()}


def _done(result: bulk_retries.RetryResult | bulk_cancellations.CancelResult) -> str:
    is_retry = isinstance(result, bulk_retries.RetryResult)
    if not result.runs:
        return NONE_RETRIED if is_retry else NONE_CANCELLED
    verb = "Retrying" if is_retry else "Cancelling"
    rest = " There are more. Repeat this for the rest." if result.more else ""
    return f"{verb} {count(result.runs, 'run')}.{rest}"


@blp.post("/runs/retry")
def retry_runs() -> flask.Response:
    """Retry the selected runs, or all failed runs that match the filters in the address."""
    filters: dict[str, Any] = flask.request.args.to_dict()
    if filters.get("state", RunState.FAILED) != RunState.FAILED:  # `retries` would replace this filter
        raise errors.Malformed("Only failed runs can be retried together. Nothing was changed.")
    pace = flask.request.form.get("per_second")
    options = {"per_second": float(pace) if pace in PACES else None, "only_latest": "latest" in flask.request.form}
    options["skip_repeated"] = "skip_repeated" in flask.request.form
    with auth.bulk_transaction():
        retry = partial(shard_bulk.retry_runs, respect_overlap=True, **_selected() | options)
        message = once.act(lambda: _done(retry()))
    if not filters:
        return redirect_back(message, flask.url_for("ui.all_runs"))
    filters.pop("state", None)  # the runs are no longer failed
    return redirect(message, flask.url_for("ui.all_runs", **filters))


def _in_tab(filters: Mapping[str, Any], tab: str | None, recent: Mapping[str, Any]) -> dict[str, Any]:
    """Return the filters of the runs in a tab. `recent` is the period that closed runs have by default."""
    return {**({} if tab in {"running", "waiting"} else recent), **filters, "states": TABS.get(tab or "", ())}


def _filters(filters: Mapping[str, Any]) -> dict[str, Any]:
    return {name: filters[name] for name in FILTERS if name in filters}


@dataclass(frozen=True, kw_only=True)
class Streak:
    """The consecutive runs before and including a failed run that failed with the same error."""

    runs: int
    since: datetime
    is_whole: bool
    """Whether the run before them ended differently. Otherwise there may be more such runs."""
    last_success: Any
    """The last run that succeeded, or None if there is none in the history."""


def streak(history: Sequence[Any]) -> Streak | None:
    """Return how long the error of the last run in this history has existed, or None if that run did not fail."""
    if history[-1].state != RunState.FAILED:
        return None
    error = error_kind(history[-1].error, history[-1].cause)
    same = list(takewhile(lambda run: error_kind(run.error, run.cause) == error, reversed(history)))
    succeeded = (run for run in reversed(history) if run.state == RunState.SUCCEEDED)
    return Streak(
        runs=len(same),
        since=same[-1].scheduled_for,
        is_whole=len(same) < len(history),
        last_success=next(succeeded, None),
    )


def _cancelled_by(session: Session, run: Run) -> str | None:
    if run.state != RunState.CANCELLED:
        return None
    entries = queries.audit(session, subject_id=str(run.id), action=Action.CANCEL, limit=1, after=None).items
    return entries[0].actor_name if entries else None


def _response(run: Any) -> dict[str, Any] | None:
    """Return the status, headers and body of the answer to an HTTP call."""
    response = run.error.get("response") if run.error else run.result
    return response if run.target == "http.request" and isinstance(response, dict) and "headers" in response else None


def _address(run_id: UUID) -> str:
    return flask.url_for("ui.show_run", run_id=run_id)
