"""Chooses the shard for the transactions of a request.

A request about one task, run or incident uses its shard. Other requests read all shards and cannot write, unless their
endpoint is listed here.
"""

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import db, errors, shards
from app.across_shards import copies, routing
from app.models import Incident, Run
from app.shards import availability, sessions

EVERYWHERE = -1
"""Stands for all shards together. If there are several, they can only be read."""

COPIED = frozenset(
    {
        *("calendars.delete", "calendars.put", "ui.change_calendar", "ui.create_calendar", "ui.delete_calendar"),
        *("limits.delete", "limits.put", "ui.delete_limit", "ui.put_limit"),
    }
)
"""These change the first shard, and the others get a copy."""

IN_FIRST = COPIED | {
    *("keys.create", "keys.revoke", "ui.create_key", "ui.revoke_key"),
    *("sources.release", "sources.renew_lease", "sources.report", "sources.sync"),
}

IN_ANY = frozenset(
    {
        *("tasks.create", "tasks.create_many", "ui.create_task"),
        *("tasks.delete_many", "tasks.import_many", "tasks.pause_many", "tasks.resume_many"),
        *("runs.cancel_many", "runs.retry_many", "ui.retry_runs", "cluster.confirm_clock"),
    }
)
"""These create tasks, or visit several shards and need one only for their saved response."""

SENDING_TESTS = frozenset({"notifications.send_test", "ui.send_test"})


@contextmanager
def transaction(actor: object) -> Iterator[Session]:
    """Open a transaction in the shard of this request."""
    if flask.g.get("shard") is None:
        flask.g.shard = _choose(actor)
    with _open(flask.g.shard, actor) as session:
        if flask.request.endpoint in COPIED:
            db.after_commit(session, partial(copies.update_all, _saved_limit()))
        yield session


@contextmanager
def in_shard(shard: int) -> Iterator[None]:
    """Let the next transactions use this shard, apart from any that is open for the request's saved response."""
    if not shards.others():
        yield
        return
    outer_shard, outer = flask.g.get("shard"), flask.g.get("session")
    if outer is not None:
        db.set_time_limit(outer, db.BULK_LIMIT)  # it is idle meanwhile
    flask.g.shard, flask.g.session = shard, None
    try:
        yield
    finally:
        flask.g.shard, flask.g.session = outer_shard, outer


def explain(error: errors.Unavailable) -> errors.Unavailable:
    """Return the error with the numbers of the shards that do not answer."""
    unavailable = availability.find_unavailable() if shards.others() and not error.errors else []
    if not unavailable:
        return error
    facts = " ".join(f"Shard {shard} does not answer." for shard in unavailable)
    return errors.Unavailable(f"{facts} {error.message}")


def _open(shard: int, actor: object) -> AbstractContextManager[Session]:
    if shard != EVERYWHERE:
        return sessions.transaction(shard, actor)
    return sessions.reading(actor) if shards.others() else db.transaction(actor=actor)


def _choose(actor: object) -> int:
    arguments = flask.request.view_args or {}
    if "task_id" in arguments:
        return shards.of_task(arguments["task_id"])
    if "run_id" in arguments:
        return routing.of_row(Run, arguments["run_id"])
    if "incident_id" in arguments:
        return routing.of_row(Incident, arguments["incident_id"])
    if "name" in arguments and flask.request.blueprint == "tasks":
        return routing.of_name(arguments["name"], actor, flask.g.get("saved_as"))
    return _of_endpoint(flask.request.endpoint)


def _of_endpoint(endpoint: str | None) -> int:
    if endpoint in IN_ANY:
        return routing.of_new_tasks(_idempotency_key())
    if endpoint in SENDING_TESTS:
        return _of_tested_task()
    return shards.FIRST if endpoint in IN_FIRST else EVERYWHERE


def _idempotency_key() -> str | None:
    if saved_as := flask.g.get("saved_as"):
        return str(saved_as.key)
    return flask.request.form.get("once") if flask.request.blueprint == "ui" else None


def _of_tested_task() -> int:
    with suppress(TypeError, LookupError, ValueError, RecursionError):  # the view reports invalid input
        fields = flask.request.args if flask.request.blueprint == "ui" else json.loads(flask.request.get_data())
        return shards.of_task(UUID(str(fields["task_id"])))
    return shards.FIRST


def _saved_limit() -> str | None:
    if flask.request.endpoint == "limits.put":
        return str((flask.request.view_args or {})["name"])
    return flask.request.form.get("name", "").strip() if flask.request.endpoint == "ui.put_limit" else None
