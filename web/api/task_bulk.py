"""`/tasks/bulk`, `/tasks/import` and `/tasks/export`: create, change and read many tasks at once."""

import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

import flask

from app import clock, db, models, queries, shards
from app.access.actors import Actor
from app.db import replica
from app.enums import Role
from app.tasks import bulk, calendars, lifecycle, near_misses
from app.tasks import export as task_export
from web import auth
from web.api.tasks import blp
from web.schemas import bulk as bulk_schemas
from web.schemas import tasks as task_schemas
from web.schemas.bulk import pop_dry_run
from web.shards import bulk as shard_bulk
from web.shards import imports

Fields = dict[str, Any]


@blp.view("POST", "/tasks/bulk")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(task_schemas.BulkSchema)
@blp.response(201, task_schemas.TasksSchema)
@blp.alt_response(200, schema=bulk_schemas.DoneManySchema)
@blp.error_responses(409)
def create_many(query: Fields, fields: Fields) -> flask.Response | Fields:
    """Create up to 1,000 tasks, all or none."""
    with auth.bulk_transaction() as session:
        if pop_dry_run(query, fields):
            result = bulk.create_dry(session, db.now(session), fields["items"])
            return flask.jsonify(bulk_schemas.DoneManySchema().dump(result))
        created = lifecycle.create_many(session, db.now(session), fields["items"])
        return {"items": near_misses.of_tasks(session, created)}


@blp.view("POST", "/tasks/import")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(task_schemas.ImportSchema)
@blp.response(200, task_schemas.ImportedSchema)
@blp.error_responses(403, 409)
def import_many(query: Fields, fields: Fields) -> Fields:
    """Create or update tasks by name, all or none.

    With `owner` and `prune`, also delete the tasks of this owner that are not in the list.
    """
    is_dry = pop_dry_run(query, fields)
    imported_calendars = fields.pop("calendars", [])
    public_days = calendars.public_days_of(imported_calendars, clock.now())
    return imports.run(imports.Import(**fields, calendars=imported_calendars, public_days=public_days), is_dry=is_dry)


@blp.view("GET", "/tasks/export")
@blp.arguments(task_schemas.ExportQuerySchema, location="query")
@blp.streams("application/x-ndjson")
def export(query: Fields) -> flask.Response:
    """Export tasks as JSON lines that can be imported again.

    Secrets are masked, unless an administrator asks for a complete export.
    """
    limits: list[Fields] = []
    calendar_lines: list[Fields] = []
    line: Callable[[models.Task], Fields] = task_export.masked
    if query.pop("complete"):
        auth.require_role(Role.ADMIN)
        with auth.transaction() as session:
            limits = task_export.limit_lines(session)
            calendar_lines = task_export.calendar_lines(session)
        line = partial(task_export.complete, limits={limit["name"] for limit in limits})
    read = partial(_page, auth.actor(), query)
    pages = _pages(read(after=None), read)
    parts = chain([limits, calendar_lines], (map(line, tasks) for tasks in pages))
    texts = ("".join(f"{json.dumps(each, ensure_ascii=False)}\n" for each in part) for part in parts)
    return flask.Response(filter(None, texts), content_type="application/x-ndjson")


def _page(actor: Actor | None, query: Fields, *, after: str | None) -> queries.Page[models.Task]:
    with replica.reading(actor=actor) as session, shards.everywhere(session):
        page = queries.tasks(session, **query, order="name", limit=bulk.MAX_BULK, after=after)
        return page if "state" in query else replace(page, items=task_export.importable(session, page.items))


def _pages(
    page: queries.Page[models.Task], read: Callable[..., queries.Page[models.Task]]
) -> Iterator[list[models.Task]]:
    """Yield tasks page by page, each in its own transaction, because the client may read slowly."""
    while True:
        yield page.items
        if page.next is None:
            return
        page = read(after=page.next)


@blp.view("POST", "/tasks/bulk/pause")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(bulk_schemas.PauseManySchema)
@blp.response(200, bulk_schemas.DoneManySchema)
def pause_many(query: Fields, fields: Fields) -> bulk.BulkResult:
    """Pause up to 1,000 active tasks that match the filters, and report whether there are more."""
    is_dry, note = pop_dry_run(query, fields), fields.pop("note", None)
    until = fields.pop("until", None)
    pause = partial(bulk.pause, filters=fields, note=note, until=until, dry_run=is_dry)
    return shard_bulk.change_tasks(pause, is_dry=is_dry)


@blp.view("POST", "/tasks/bulk/resume")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(bulk_schemas.ResumeManySchema)
@blp.response(200, bulk_schemas.DoneManySchema)
def resume_many(query: Fields, fields: Fields) -> bulk.BulkResult:
    """Resume up to 1,000 paused tasks that match the filters, and report whether there are more."""
    is_dry, since = pop_dry_run(query, fields), fields.pop("since")
    return shard_bulk.change_tasks(partial(bulk.resume, filters=fields, since=since, dry_run=is_dry), is_dry=is_dry)


@blp.view("POST", "/tasks/bulk/delete")
@blp.arguments(bulk_schemas.DryRunSchema, location="query")
@blp.arguments(bulk_schemas.ManySchema)
@blp.response(200, bulk_schemas.DoneManySchema)
@blp.error_responses(409)
def delete_many(query: Fields, fields: Fields) -> bulk.BulkResult:
    """Delete up to 1,000 tasks that match the filters, and report whether there are more."""
    is_dry = pop_dry_run(query, fields)
    return shard_bulk.delete_tasks(fields, is_dry=is_dry)
