"""Imports tasks and calendars, which may be in several shards.

No transaction spans shards. So the import is first rehearsed in one of them, with temporary copies of the others'
tasks. That finds every error in the input before anything changes. Then each shard commits its part.
"""

import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from sqlalchemy import func, select, text
from sqlalchemy.orm import Session

from app import db, errors, queries, shards
from app.access import actors, api_keys
from app.models import JSON, Task
from app.shards import copies, routing, sessions
from app.tasks import bulk, calendars, chains, near_misses
from web import auth
from web.shards import bulk as shard_bulk
from web.shards import routes

Fields = Mapping[str, Any]

MAX_WAIT = 15.0
"""Seconds for which an import waits for the others of this process."""

_importing = threading.Lock()


@dataclass(frozen=True, kw_only=True)
class Import:
    """The fields of a request."""

    items: Sequence[Fields]
    calendars: Sequence[Fields]
    public_days: Mapping[str, JSON | None]
    owner: str | None = None
    prune: bool = False


def run(request: Import, *, is_dry: bool) -> dict[str, Any]:
    """Import, and return the response."""
    if not shards.are_used():
        with auth.bulk_transaction() as session:
            return _import(session, request, is_dry=is_dry)
    if is_dry:
        return shard_bulk.in_one(shards.FIRST, partial(_rehearse, request))
    with routes.in_shard(shards.FIRST), _turn(request.owner):
        response = shard_bulk.in_one(shards.FIRST, partial(_rehearse, request))
        with shard_bulk.in_steps():
            _commit(request, response)
    return response


@contextmanager
def _turn(owner: str | None) -> Iterator[None]:
    """Wait for other imports of the owner, because two would mix, or delete each other's new tasks."""
    # first within this process, because waiting requests would hold the connections that the working one needs
    if not _importing.acquire(timeout=MAX_WAIT):
        raise errors.Unavailable("Other imports are in progress. Nothing was changed; try again in a few seconds.")
    try:
        with sessions.transaction(shards.FIRST) as session:
            db.set_time_limit(session, db.BULK_LIMIT)
            if owner:
                session.execute(select(func.pg_advisory_xact_lock(func.hashtextextended(f"import\n{owner}", 0))))
            yield
    finally:
        _importing.release()


def _import(session: Session, request: Import, *, is_dry: bool) -> dict[str, Any]:
    with db.rolled_back(session) if is_dry else nullcontext():
        saved = calendars.save_all(session, request.calendars, request.public_days)
        options: Any = {"owner": request.owner, "prune": request.prune, "dry_run": is_dry}
        result = bulk.import_tasks(session, db.now(session), request.items, **options)
        warnings = near_misses.of_items(session, request.items)
    return vars(result) | {name: value for name, value in (("warnings", warnings), ("calendars", saved)) if value}


def _rehearse(request: Import, session: Session, _now: datetime) -> dict[str, Any]:
    keys = [item["name"] for item in request.items]
    keys += [item["schedule"]["task"] for item in request.items if chains.is_follower(item["schedule"])]
    ids = []
    for key in keys:
        with suppress(ValueError):
            ids.append(UUID(key))
    with db.rolled_back(session), sessions.alone():
        session.execute(_COPY_TASKS, {"names": keys, "ids": ids, "owner": request.owner if request.prune else None})
        response = _import(session, request, is_dry=True)
    actor = actors.current(session)
    if actor and actor.key and response["created"]:  # the rehearsal has counted only the tasks in this shard
        api_keys.require_room(session, actor.key, len(response["created"]) - len(response["deleted"]))
    return response


def _commit(request: Import, response: Fields) -> None:
    if request.calendars:
        shard_bulk.in_one(
            shards.FIRST, lambda session, _: calendars.save_all(session, request.calendars, request.public_days)
        )
        copies.update_all()
    with routes.in_shard(routes.EVERYWHERE), auth.bulk_transaction() as session:
        ids = queries.ids_by_name(session, [*(item["name"] for item in request.items), *response["deleted"]])
    changed = {*response["created"], *(task.name for task in response["updated"])}
    new_shard, depths = routing.of_new_tasks(None), _depths(request.items)
    # predecessors first, because a follower in another shard sees only committed tasks
    steps = defaultdict(list)
    for item in request.items:
        if (name := item["name"]) in changed:
            steps[depths[name], shards.of_task(ids[name]) if name in ids else new_shard].append(item)
    pruned = [ids[name] for name in response["deleted"] if name in ids]
    try:
        # first, because the key may need their places. The others lose their followers only in the next steps.
        while pruned and shard_bulk.delete_unfollowed({"ids": pruned}).more:
            pass
        for (_, shard), items in sorted(steps.items()):
            shard_bulk.in_one(shard, partial(bulk.import_tasks, items=items, owner=request.owner))
        while pruned and shard_bulk.delete_tasks({"ids": pruned}).more:
            pass
    except (errors.Invalid, errors.Conflict, errors.Forbidden) as exc:  # after a concurrent change
        raise type(exc)(f"The import was applied only in part. Repeat it. {exc.message}") from exc


def _depths(items: Sequence[Fields]) -> dict[str, int]:
    """Return the number of imported tasks before each one in its chain."""
    predecessors = {item["name"]: item["schedule"]["task"] for item in items if chains.is_follower(item["schedule"])}
    depths = {}
    for item in items:
        name, seen = item["name"], set()
        while name in predecessors and name not in seen:
            seen.add(name)
            name = predecessors[name]
        depths[item["name"]] = len(seen)
    return depths


_COLUMNS = ", ".join(f'"{column.name}"' for column in Task.__table__.columns)

# It copies the named tasks and the owner's tasks, with their predecessors and followers.
_COPY_TASKS = text(f"""
    WITH RECURSIVE named AS MATERIALIZED (
        SELECT id, predecessor_id FROM punctual_everywhere.tasks
        WHERE name = ANY (CAST(:names AS text[])) AND state <> 'deleted'
        UNION
        SELECT id, predecessor_id FROM punctual_everywhere.tasks WHERE id = ANY (CAST(:ids AS uuid[]))
        UNION
        SELECT id, predecessor_id FROM punctual_everywhere.tasks
        WHERE labels ->> 'owner' = CAST(:owner AS text) AND state IN ('active', 'paused')
    ), earlier AS (
        SELECT id, predecessor_id FROM named
        UNION
        SELECT tasks.id, tasks.predecessor_id
        FROM earlier JOIN punctual_everywhere.tasks ON tasks.id = earlier.predecessor_id
    ), later AS (
        SELECT id FROM punctual_everywhere.tasks
        WHERE predecessor_id = ANY (array(SELECT id FROM named)) AND state IN ('active', 'paused')
    )
    INSERT INTO public.tasks ({_COLUMNS})
    SELECT {_COLUMNS} FROM punctual_everywhere.tasks
    WHERE shard <> {shards.FIRST} AND id = ANY (array(SELECT id FROM earlier UNION SELECT id FROM later))
    ON CONFLICT DO NOTHING
""")  # noqa: S608 - constants
