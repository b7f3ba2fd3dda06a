"""`/tasks`: create, read, change, pause, resume, run and delete one task. `task_bulk` adds further routes."""

from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import UUID

import flask

from app import db, models, queries, schemas
from app.forecast import dry_run
from app.tasks import lifecycle, operations
from app.tasks.actions import extra_runs, skips
from app.tasks.pauses import pausing
from app.tasks.timing import upcoming as task_upcoming
from web.access import auth
from web.blueprint import ETAG, LOCATION, Blueprint
from web.incoming import lists
from web.schemas import bulk as bulk_schemas
from web.schemas import common as web_schemas
from web.schemas.bulk import pop_dry_run
from web.schemas.system import forecast as schema_forecast
from web.schemas.tasks import tasks as task_schemas

Fields = dict[str, Any]

NAME = schemas.TaskChangeSchema(only=("name",))
"""Validate the name in an address."""

blp = Blueprint("tasks", "Tasks and their schedules.")


@blp.view("POST", "/tasks")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(schemas.TaskSchema)
@blp.response(201, task_schemas.SavedTaskSchema, headers=LOCATION | ETAG)
@blp.alt_response(200, schema=schema_forecast.DryRunResultSchema)
@blp.error_responses(409)
def create(query: Fields, fields: Fields) -> flask.Response | tuple[operations.Saved, dict[str, str]]:
    """Create a task.

    With `dry_run`, only show its effect on the forecast.
    """
    if query["dry_run"]:
        return _dry_run(partial(dry_run.create, fields=fields))
    with auth.transaction() as session:
        saved = operations.create(session, db.now(session), fields)
    return saved, {"Location": flask.url_for("tasks.show", task_id=saved.task.id), **tag(saved.task)}


def _dry_run(change: Callable[..., dry_run.DryRun]) -> flask.Response:
    """Return the task and its effect on the forecast, which is computed after the transaction because it takes time."""
    with auth.transaction() as session:
        result = change(session, db.now(session))
    response = {"task": result.task, "forecast": schema_forecast.EffectSchema().dump(result.effect())}
    if result.warnings:
        response["warnings"] = result.warnings
    return flask.jsonify(response)


@blp.view("GET", "/tasks")
@blp.arguments(task_schemas.TasksQuerySchema, location="query")
@blp.response(200, task_schemas.TaskPageSchema)
def index(query: Fields) -> Fields:
    """List tasks, newest first."""
    return _list(**query)


@blp.view("POST", "/tasks/search")
@blp.arguments(task_schemas.TaskSearchSchema)
@blp.response(200, task_schemas.TaskPageSchema)
def search(fields: Fields) -> Fields:
    """List tasks by the starts of their names, newest first.

    A page has up to 200 tasks. Unlike a query, the body does not appear in access logs.
    """
    fields.setdefault("after", None)
    return _list(limit=web_schemas.MAX_LIMIT, **fields)


def _list(*, with_last_runs: bool = False, **query: Any) -> Fields:
    page = lists.read(queries.tasks, query, lists.TASKS)
    ids = [task.id for task in page.items]
    with auth.reading() as session:
        health = queries.health(session, ids)
        last_runs = {"last_runs": queries.last_runs(session, ids)} if with_last_runs else {}
    return {
        "items": [queries.ListedTask(task=task_, health=health.get(task_.id)) for task_ in page.items],
        "next": page.next,
        **last_runs,
    }


@blp.view("GET", "/tasks/<uuid:task_id>")
@blp.response(200, schemas.TaskDetailSchema, headers=ETAG)
@blp.error_responses(404)
def show(task_id: UUID) -> tuple[queries.TaskDetail, dict[str, str]]:
    """Show a task and whether its target is available."""
    with auth.transaction() as session:
        db.join_by_key(session, reuses_plans=True)
        detail = queries.task_detail(session, task_id)
    return detail, tag(detail.task)


@blp.view("GET", "/tasks/by-name/<name:name>")
@blp.response(200, schemas.TaskDetailSchema, headers=ETAG)
@blp.error_responses(404)
def show_named(name: str) -> tuple[queries.TaskDetail, dict[str, str]]:
    """Show the active or paused task with this name, otherwise the newest completed one."""
    with auth.transaction() as session:
        task_id = queries.id_by_name(session, name)
        db.join_by_key(session, reuses_plans=True)
        detail = queries.task_detail(session, task_id)
    return detail, tag(detail.task)


@blp.view("PUT", "/tasks/by-name/<name:name>")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(schemas.TaskSchema)
@blp.response(200, task_schemas.SavedTaskSchema, headers=ETAG)
@blp.alt_response(201, schema=task_schemas.SavedTaskSchema)
@blp.error_responses(404, 409, 412, 428)
def put_named(query: Fields, fields: Fields, name: str) -> tuple[operations.Saved, int, dict[str, str]]:
    """Create the task with this name or replace its definition.

    An equal body changes nothing.
    """
    schemas.load(NAME, {"name": name})
    with auth.transaction() as session:
        saved, is_new = operations.put(session, db.now(session), name, fields, version=query["version"])
    task = saved.task
    if is_new:
        return saved, 201, {"Location": flask.url_for("tasks.show", task_id=task.id), **tag(task)}
    return saved, 200, tag(task)


@blp.view("PATCH", "/tasks/by-name/<name:name>")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(schemas.TaskChangeSchema)
@blp.response(200, task_schemas.SavedTaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def change_named(
    query: Fields, options: Fields, fields: Fields, name: str
) -> flask.Response | tuple[operations.Saved, dict[str, str]]:
    """Change the given fields of the task with this name."""
    with auth.transaction() as session:
        task_id = queries.id_by_name(session, name)
    return _change(query, options, fields, task_id)


@blp.view("DELETE", "/tasks/by-name/<name:name>")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.response(204)
@blp.error_responses(404, 409, 412, 428)
def delete_named(query: Fields, name: str) -> None:
    """Delete the task with this name.

    Its runs are kept.
    """
    with auth.transaction() as session:
        lifecycle.delete(session, db.now(session), queries.id_by_name(session, name), version=query["version"])


@blp.view("PATCH", "/tasks/<uuid:task_id>")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(schemas.TaskChangeSchema)
@blp.response(200, task_schemas.SavedTaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def change(
    query: Fields, options: Fields, fields: Fields, task_id: UUID
) -> flask.Response | tuple[operations.Saved, dict[str, str]]:
    """Change the given fields of a task.

    With `dry_run`, only show the effect on the forecast.
    """
    return _change(query, options, fields, task_id)


def _change(
    query: Fields, options: Fields, fields: Fields, task_id: UUID
) -> flask.Response | tuple[operations.Saved, dict[str, str]]:
    if options["dry_run"]:
        return _dry_run(partial(dry_run.change, task_id=task_id, fields=fields, version=query["version"]))
    with auth.transaction() as session:
        saved = operations.change(session, db.now(session), task_id, fields, version=query["version"])
    return saved, tag(saved.task)


@blp.view("DELETE", "/tasks/<uuid:task_id>")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.response(204)
@blp.error_responses(404, 409, 412, 428)
def delete(query: Fields, task_id: UUID) -> None:
    """Delete a task.

    Its runs are kept.
    """
    with auth.transaction() as session:
        lifecycle.delete(session, db.now(session), task_id, version=query["version"])


@blp.view("POST", "/tasks/<uuid:task_id>/pause")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(schemas.PauseOneSchema, required=False)
@blp.response(200, schemas.TaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def pause(query: Fields, fields: Fields, task_id: UUID) -> tuple[models.Task, dict[str, str]]:
    """Pause a task until it is resumed, or until a time."""
    note, keep_note = fields.get("note"), "note" not in fields
    is_of_import = fields == {"note": "disabled in the imported schedule"}  # the command line of 0.9.0 disables so
    with auth.transaction() as session:
        task = pausing.pause(
            session,
            db.now(session),
            task_id,
            note,
            version=query["version"],
            keep_note=keep_note,
            disables=fields.get("disable", is_of_import),
            until=fields.get("until"),
        )
    return task, tag(task)


@blp.view("POST", "/tasks/<uuid:task_id>/resume")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(schemas.ResumeSchema, required=False)
@blp.response(200, task_schemas.SavedTaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def resume(query: Fields, fields: Fields, task_id: UUID) -> tuple[operations.Saved, dict[str, str]]:
    """Resume a paused task.

    If its app has disabled it, only the pause ends, and `state` stays `paused`.
    """
    keep_pause = fields.get("keep_pause", False)
    with auth.transaction() as session:
        saved = operations.resume(
            session, db.now(session), task_id, fields["since"], version=query["version"], keep_pause=keep_pause
        )
    return saved, tag(saved.task)


@blp.view("POST", "/tasks/<uuid:task_id>/skip")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(schemas.SkipSchema, required=False)
@blp.response(200, schemas.TaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def skip(query: Fields, fields: Fields, task_id: UUID) -> tuple[models.Task, dict[str, str]]:
    """Skip one upcoming slot of a task.

    At its time, the slot is recorded as a skipped run with the name of the caller.
    """
    with auth.transaction() as session:
        task = skips.skip(session, db.now(session), task_id, fields["slot"], version=query["version"])
    return task, tag(task)


@blp.view("POST", "/tasks/<uuid:task_id>/unskip")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(schemas.SkipSchema, required=False)
@blp.response(200, schemas.TaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def unskip(query: Fields, fields: Fields, task_id: UUID) -> tuple[models.Task, dict[str, str]]:
    """Undo the skip of an upcoming slot."""
    with auth.transaction() as session:
        task = skips.unskip(session, db.now(session), task_id, fields["slot"], version=query["version"])
    return task, tag(task)


@blp.view("POST", "/tasks/<uuid:task_id>/run")
@blp.arguments(schemas.RunNowSchema, required=False)
@blp.response(202, task_schemas.StartedRunSchema, headers=LOCATION)
@blp.error_responses(404)
def run(fields: Fields, task_id: UUID) -> tuple[operations.Started, dict[str, str]]:
    """Run a task now, regardless of its schedule."""
    with auth.transaction() as session:
        started = operations.run(session, db.now(session), task_id, fields)
    return started, {"Location": flask.url_for("runs.show", run_id=started.run.id)}


@blp.view("POST", "/tasks/<uuid:task_id>/backfill")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(task_schemas.BackfillRequestSchema)
@blp.response(202, task_schemas.BackfilledSchema)
@blp.alt_response(200, schema=task_schemas.BackfilledSchema)
@blp.error_responses(404)
def backfill(query: Fields, fields: Fields, task_id: UUID) -> tuple[Fields, int]:
    """Run a task for past slots that have no run or were skipped."""
    is_dry = pop_dry_run(query, fields)
    with auth.bulk_transaction() as session:
        now = db.now(session)
        missing = task_upcoming.slots_without_runs(session, now, queries.task(session, task_id), **fields)
        if not is_dry:
            return {"runs": extra_runs.backfill(session, now, task_id, missing)}, 202
        with db.rolled_back(session):
            number = extra_runs.backfill(session, now, task_id, missing)
    return {"runs": number, "slots": missing}, 200


@blp.view("GET", "/tasks/<uuid:task_id>/upcoming")
@blp.arguments(web_schemas.CountQuerySchema, location="query")
@blp.response(200, web_schemas.SlotsSchema)
@blp.error_responses(404)
def upcoming(query: Fields, task_id: UUID) -> Fields:
    """List the next slots of a task, without the skipped ones.

    A downstream task has the slots of its upstream tasks, provided that each run succeeds.
    """
    with auth.transaction() as session:
        return {"slots": skips.running_slots(session, queries.task(session, task_id), db.now(session), query["count"])}


@blp.view("GET", "/tasks/<uuid:task_id>/runs")
@blp.arguments(web_schemas.TaskRunsQuerySchema, location="query")
@blp.response(200, web_schemas.RunPageSchema)
@blp.error_responses(404)
def runs(query: Fields, task_id: UUID) -> queries.Page[models.Run]:
    """List the runs of a task by scheduled time, newest first.

    Deleted tasks keep their runs.
    """
    return lists.read(queries.task_runs, query | {"task_id": task_id}, lists.PERIOD, fresh=True)


def tag(task: models.Task) -> dict[str, str]:
    """Return the ETag header, which identifies a task's version."""
    return {"ETag": f'"{task.version}"'}
