"""Imports tasks and calendars, which may be in several shards.

No transaction spans shards. So the import is first rehearsed in one of them, with temporary copies of the others'
tasks. That finds every error in the input before anything changes. Then each shard commits its part. The outcomes
of the changed tasks stay in their shards until the last commit, so that no follower misses one.
"""

import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, errors, json_values, models, queries, shards
from app.access import actors, api_keys
from app.across_shards import copies, routing
from app.messages import UPSTREAM_WAIT
from app.models import JSON, SourceEntry, Task
from app.pipelines import awaited
from app.shards import followers, sessions
from app.tasks.calendars import calendars
from app.tasks.import_export import definitions
from app.tasks.timing import chains
from punctual import chain_order
from web.access import auth, routes
from web.shards import bulk as shard_bulk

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


class Step(NamedTuple):
    """The items that one transaction commits."""

    shard: int
    items: Sequence[Fields]

    @property
    def predecessors(self) -> list[str]:
        """The names or ids of the tasks that the items follow."""
        return [item["schedule"]["task"] for item in self.items if chains.is_follower(item["schedule"])]


def run(request: Import, *, is_dry: bool) -> dict[str, Any]:
    """Import, and return the response."""
    if not shards.others():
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
                db.lock(session, f"import\n{owner}")
            yield
    finally:
        _importing.release()


def _import(session: Session, request: Import, *, is_dry: bool) -> dict[str, Any]:
    with db.rolled_back(session) if is_dry else nullcontext():
        saved = calendars.save_all(session, request.calendars, request.public_days)
        options: Any = {"owner": request.owner, "prune": request.prune, "dry_run": is_dry}
        result = definitions.import_tasks(session, db.now(session), request.items, **options)
    optional = {"links": result.links, "warnings": result.warnings, "calendars": saved}
    response = {name: value for name, value in vars(result).items() if name not in optional}
    return response | {name: value for name, value in optional.items() if value}


def _rehearse(request: Import, session: Session, _now: datetime) -> dict[str, Any]:
    keys = [item["name"] for item in request.items]
    keys += [item["schedule"]["task"] for item in request.items if chains.is_follower(item["schedule"])]
    keys += [
        key for item in request.items if item["target"] == UPSTREAM_WAIT for key in awaited.keys_of(item["kwargs"])
    ]
    ids = list(json_values.parse_ids(keys).values())
    of_owner = select(SourceEntry.__table__).where(SourceEntry.source == request.owner)
    entries = shards.ask_each(session, lambda each: each.execute(of_owner).all()) if request.owner else []
    with db.rolled_back(session), sessions.alone():
        for rows in filter(None, entries):  # they protect their tasks from `prune`
            session.execute(insert(SourceEntry).on_conflict_do_nothing(), [row._asdict() for row in rows])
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
        pruned = [ids[name] for name in response["deleted"] if name in ids]
        unneeded = _find_unneeded(session, pruned)
    changed = {*response["created"], *(task.name for task in response["updated"])}
    steps = _steps([item for item in request.items if item["name"] in changed], request.items, ids)
    try:
        # first, because the key may need their places. The others lose their followers only in the next steps.
        while unneeded and shard_bulk.delete_tasks({"ids": unneeded}).more:
            pass
        for position, step in enumerate(steps):
            shard_bulk.in_one(step.shard, partial(_commit_step, request.owner, step, steps[position + 1 :]))
        if any(chains.is_follower(item["schedule"]) for item in request.items):
            # of all items, because this may be the repetition of an import that has failed halfway
            shard_bulk.in_each(partial(_release, [item["name"] for item in request.items]))
        while pruned and shard_bulk.delete_tasks({"ids": pruned}).more:
            pass
    except (errors.Invalid, errors.Conflict, errors.Forbidden) as exc:  # after a concurrent change
        raise type(exc)(f"The import was applied only in part. Repeat it. {exc.message}") from exc


def _find_unneeded(session: Session, pruned: Sequence[UUID]) -> list[UUID]:
    """Return those of the pruned tasks that no remaining task comes after."""
    if not pruned:
        return []
    stays = Task.id.not_in(pruned) & models.is_in_use(Task)
    remaining = session.scalars(select(Task).where(Task.predecessor_id.in_(pruned), stays)).all()
    needed = {task.id for task in chains.with_predecessors(session, remaining)}
    return [task_id for task_id in pruned if task_id not in needed]


def _commit_step(owner: str | None, step: Step, later: Sequence[Step], session: Session, now: datetime) -> None:
    definitions.import_tasks(session, now, step.items, owner=owner)
    if not any(each.predecessors for each in later):
        return
    followed: dict[int, set[UUID]] = defaultdict(set)
    for each in later:
        if each.shard != step.shard:
            followed[each.shard] |= _find_here(session, each.predecessors)
    followers.hold_outcomes(session, _find_here(session, [item["name"] for item in step.items]), followed)


def _release(names: Sequence[str], session: Session, _now: datetime) -> None:
    followers.release_outcomes(session, _find_here(session, names))


def _find_here(session: Session, keys: Sequence[str]) -> set[UUID]:
    """Return the tasks of the current shard that these names or ids may refer to."""
    ids = {*queries.ids_by_name(session, keys).values(), *json_values.parse_ids(keys).values()}
    return {task_id for task_id in ids if shards.of_task(task_id) == shards.current()}


def _steps(changed: Sequence[Fields], items: Sequence[Fields], ids: Mapping[str, UUID]) -> list[Step]:
    """Divide the changed items into transactions, in the order of their ranks.

    A follower in another shard sees only committed tasks, so it has a higher rank than its predecessor. New tasks join
    the shard of their chain, so that a new chain is one transaction.
    """
    by_name = {item["name"]: item for item in items}
    names = {str(task_id): name for name, task_id in ids.items()}
    predecessors: dict[str, str | None] = {}
    for name, item in by_name.items():
        key = item["schedule"]["task"] if chains.is_follower(item["schedule"]) else None
        predecessors[name] = key if key in by_name else names.get(key or "")
    of_follower = {predecessors[name]: shards.of_task(ids[name]) for name in by_name if name in ids}
    new_shard = routing.of_new_tasks(None)
    places: dict[str | None, tuple[int, int]] = {}
    for name in chain_order.predecessors_first(predecessors):
        rank, earlier_shard = places.get(predecessors[name], (0, None))
        if name in ids:
            shard = shards.of_task(ids[name])
        elif earlier_shard is not None:
            shard = earlier_shard
        elif "origin" in by_name[name]:
            shard = shards.of_task(by_name[name]["origin"]["id"])
        else:
            shard = of_follower.get(name, new_shard)
        places[name] = (rank if earlier_shard in {None, shard} else rank + 1, shard)
    steps = defaultdict(list)
    for item in changed:
        # a circle of names is valid if one of its links is kept, and leads to an earlier task of that name
        steps[places.get(item["name"]) or (len(items), _shard_of(item["name"], ids, new_shard))].append(item)
    return [Step(shard, steps[rank, shard]) for rank, shard in sorted(steps)]


def _shard_of(name: str, ids: Mapping[str, UUID], default: int) -> int:
    return shards.of_task(ids[name]) if name in ids else default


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
