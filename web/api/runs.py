"""`/runs`: list, show, cancel and retry runs."""

import contextlib
import select
import socket
import threading
import time
from collections.abc import Iterator
from functools import partial
from typing import Any
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import db, errors, models, queries, schemas, shards
from app.access.actors import Actor
from app.db import run_conditions
from app.enums import OPEN, RunState
from app.process import deadline
from app.queries.output import whole_text
from app.runs import cancelling
from app.shards import sessions
from app.tasks import operations
from app.tasks.actions import bulk_cancellations, bulk_retries
from punctual.text import wording
from web.access import auth
from web.blueprint import ETAG, Blueprint
from web.incoming import lists
from web.schemas import bulk as bulk_schemas
from web.schemas import common as web_schemas
from web.schemas.tasks import tasks as task_schemas
from web.shards import bulk as shard_bulk

Fields = dict[str, Any]

CHECK_INTERVAL = 0.2
"""Seconds between two queries while a request waits for a run to end."""

MAX_WAITING = 8
"""Requests that may wait for a run or follow its output, of the 16 threads of a process. Others are answered
immediately."""

FOLLOW_INTERVAL = 0.5
"""Seconds between two queries while a request follows the output of a run."""

_waiting = threading.BoundedSemaphore(MAX_WAITING)

blp = Blueprint("runs", "Executions of tasks.")


@blp.view("GET", "/runs")
@blp.arguments(web_schemas.RunsQuerySchema, location="query")
@blp.response(200, web_schemas.RunPageSchema)
def index(query: Fields) -> Fields:
    """List runs by scheduled time, newest first."""
    return lists.read(_list, query, lists.RUNS)


def _list(session: Session, *, with_durations: bool = False, **query: Any) -> Fields:
    page = queries.runs(session, **query)
    listed: Fields = {"items": page.items, "next": page.next}
    if with_durations:
        durations = queries.durations(session, page.items)
        listed["durations_ms"] = {run_id: each.total_seconds() * 1000 for run_id, each in durations.items()}
    return listed


@blp.view("GET", "/runs/<uuid:run_id>")
@blp.arguments(web_schemas.WaitSchema, location="query")
@blp.response(200, schemas.RunDetailSchema, headers=ETAG)
@blp.error_responses(404)
def show(query: Fields, run_id: UUID) -> tuple[queries.RunDetail, dict[str, str]]:
    """Show a run with its attempts, immediately or once it has ended."""
    detail = _read(run_id)
    end = time.monotonic() + query["wait"]
    if query["wait"] and detail.run.state in OPEN and _waiting.acquire(blocking=False):
        try:
            # a process that stops answers at once, because the request could outlast its grace period
            while detail.run.state in OPEN and time.monotonic() < end and not deadline.is_stopping():
                time.sleep(min(CHECK_INTERVAL, max(end - time.monotonic(), 0)))
                detail = _read(run_id)
        finally:
            _waiting.release()
    return detail, tag(detail.run)


def _read(run_id: UUID) -> queries.RunDetail:
    """Read a run in a short transaction, because none may stay open while the request waits."""
    with auth.transaction() as session:
        return queries.run(session, run_id)


@blp.view("GET", "/runs/<uuid:run_id>/output")
@blp.arguments(web_schemas.OutputQuerySchema, location="query")
@blp.streams("text/plain")
@blp.error_responses(404)
def output(query: Fields, run_id: UUID) -> flask.Response:
    """Return the text that a run has printed and logged."""
    run = _read(run_id).run
    latest = run.attempt
    attempt = query["attempt"] or latest
    if attempt > latest:
        raise errors.NotFound(f"This run has {wording.count(latest, 'attempt')}.")
    if query["remarks"]:
        with auth.transaction() as session:
            remarks = queries.output(session, queries.run(session, run_id).run, attempt).remarks
        return flask.Response(remarks, content_type="text/plain; charset=utf-8")
    follow = query["follow"] and _waiting.acquire(blocking=False)
    text = _output(auth.actor(), run, attempt, query["after"], flask.request.environ if follow else None)
    response = flask.Response(text, content_type="text/plain; charset=utf-8")
    response.headers["X-Accel-Buffering"] = "no"  # nginx would collect the text until the run has ended
    if follow:
        response.call_on_close(_waiting.release)
    return response


def _output(actor: Actor | None, run: models.Run, attempt: int, after: int, environ: Fields | None) -> Iterator[str]:
    """Yield the output after this number of bytes. With the environment of a request that follows it, continue until
    the attempt has ended or the client is gone."""
    while True:
        with sessions.transaction(shards.of_task(run.task_id), actor) as session:
            run = queries.run(session, run.id).run  # first, because a run's output is complete before it ends
            text, after = whole_text(session, run, attempt, after)
        yield text
        if environ is None or run.attempt > attempt or run.state not in OPEN - {RunState.RETRYING}:
            return
        if _has_disconnected(environ.get("gunicorn.socket")):
            return
        time.sleep(FOLLOW_INTERVAL)


def _has_disconnected(client: socket.socket | None) -> bool:
    """Return whether the client has closed its connection. Without output, no write would show it."""
    if client is None:
        return False
    with contextlib.suppress(OSError):
        return bool(select.select([client], [], [], 0)[0]) and not client.recv(1, socket.MSG_PEEK)
    return True


@blp.view("POST", "/runs/<uuid:run_id>/cancel")
@blp.arguments(web_schemas.IfMatchRunSchema, location="headers")
@blp.response(200, schemas.RunSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def cancel(query: Fields, run_id: UUID) -> tuple[models.Run, dict[str, str]]:
    """Cancel a run.

    A waiting run does not start; a running one is stopped by its worker. If a manual retry has not started, the run
    gets its earlier state and error back.
    """
    with auth.transaction() as session:
        run = cancelling.cancel(session, db.now(session), run_id, tag=query["tag"])
    return run, tag(run)


@blp.view("POST", "/runs/<uuid:run_id>/retry")
@blp.arguments(web_schemas.IfMatchRunSchema, location="headers")
@blp.arguments(schemas.RunNowSchema, required=False)
@blp.response(200, task_schemas.StartedRunSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def retry(query: Fields, fields: Fields, run_id: UUID) -> tuple[operations.Started, dict[str, str]]:
    """Retry a failed or cancelled run with another attempt under the same ID, or execute a skipped run.

    With `args` or `kwargs`, start a new run instead, because the arguments of a run never change. The new run
    inherits `planned_for` and the upstream result. The task keeps its arguments.
    """
    with auth.transaction() as session:
        started = operations.retry(session, db.now(session), run_id, fields, tag=query["tag"])
    return started, tag(started.run)


@blp.view("POST", "/runs/bulk/retry")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(bulk_schemas.RetryManySchema)
@blp.response(200, bulk_schemas.RetriedSchema)
def retry_many(query: Fields, fields: Fields) -> bulk_retries.RetryResult:
    """Retry up to 10,000 failed runs, oldest first.

    Due runs stay on time meanwhile. Repeating the request retries no run twice.
    """
    is_dry = bulk_schemas.pop_dry_run(query, fields)
    return shard_bulk.retry_runs(**fields, dry_run=is_dry)


@blp.view("POST", "/runs/bulk/cancel")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(bulk_schemas.CancelManySchema)
@blp.response(200, bulk_schemas.CancelledSchema)
def cancel_many(query: Fields, fields: Fields) -> bulk_cancellations.CancelResult:
    """Cancel up to 1,000 runs that have not ended.

    At least one filter is required.
    """
    is_dry = bulk_schemas.pop_dry_run(query, fields)
    return shard_bulk.change_runs(partial(bulk_cancellations.cancel, **fields, dry_run=is_dry), is_dry=is_dry)


def tag(run: models.Run) -> dict[str, str]:
    """Return the ETag header, which identifies a run's state."""
    return {"ETag": f'"{run_conditions.tag(run)}"'}
