"""Updates the copies that a shard needs for its own runs: limits, calendars, and names and zones of predecessors.

A request that changes a limit or calendar calls `update_all` after its commit. The beats repeat that as a chore.
"""

import logging
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, select, text, update
from sqlalchemy.dialects.postgresql import insert as upsert

from app import db, errors, models
from app.db import shards
from app.models import Calendar, Limit, Task
from app.runs import limits
from app.schedules.calendars import working_days
from app.shards import layout, sessions
from app.tasks.calendars import calendars
from app.tasks.timing import chains

LIMITS_BATCH = 500
"""Maximum number of limits that one transaction copies, and that it deletes."""

log = logging.getLogger(__name__)


def update_all(unpaused_limit: str | None = None) -> None:
    """Update the limits and calendars of all shards that answer. Saving a limit also ends its pause."""
    for shard in range(1, shards.count()):
        try:
            with shards.on(shard):
                update_limits(unpaused_limit)
                update_calendars()
        except errors.Unavailable:
            log.warning("shard %d unavailable, its beats will copy the change later", shard)


def update_limits(unpaused: str | None = None) -> int:
    """Give the current shard the limits of the first one. Return the number of changes."""
    total = count = _update_some_limits(unpaused)
    while count >= LIMITS_BATCH:
        count = _update_some_limits(unpaused)
        total += count
    return total


def _update_some_limits(unpaused: str | None) -> int:
    query = select(Limit.name, Limit.concurrency, Limit.per_second).where(~Limit.name.startswith(limits.RETRY_PREFIX))
    with db.transaction() as session:
        db.lock(session, db.Lock.LIMITS)  # before the reading, so that an older copy never replaces a newer one
        wanted, present = set(_read_first(query)), set(session.execute(query))
        changed = sorted(wanted - present, key=lambda limit: limit.name)[:LIMITS_BATCH]
        if changed:
            reset = {"next_at": db.now(session), "paused_until": None}
            copy = upsert(Limit).values([limit._asdict() | reset for limit in changed])
            columns = {name: copy.excluded[name] for name in ("concurrency", "per_second", *reset)}
            session.execute(copy.on_conflict_do_update(index_elements=["name"], set_=columns))
        removed = sorted({limit.name for limit in present} - {limit.name for limit in wanted})[:LIMITS_BATCH]
        if removed:
            session.execute(delete(Limit).where(Limit.name.in_(removed)))
        if unpaused:
            session.execute(update(Limit).where(Limit.name == unpaused).values(paused_until=None))
    return len(changed) + len(removed)


def update_calendars() -> int:
    """Give the current shard the calendars of the first one. Return the number of changes."""
    query = select(Calendar.name, Calendar.renewed_at, Calendar.changed_at)
    with db.statement() as session:
        present = set(session.execute(query))
    # read second, so that an original is older than its copy only if the first shard has lost an edit
    originals = set(_read_first(query))
    seen = {name: version for name, _, version in present}
    for name, _, version in originals:
        if name in seen and version < seen[name]:
            _supersede_copy(name, seen[name])
    names = {calendar.name for calendar in present ^ originals}
    return sum(_update_calendar(name) for name in sorted(names))


def _supersede_copy(name: str, seen_version: datetime) -> None:
    """Give an original that has gone back in time a newer version than its copy.

    Tasks follow only newer versions. The step back counts as a further edit of the copy, so it opens no past slot.
    """
    with db.statement() as session:
        copied = session.scalar(select(Calendar.working_days).where(Calendar.name == name))
    with shards.on(shards.FIRST), db.transaction() as session:
        now = calendars.lock(session, name)
        original = session.get(Calendar, name)
        if copied is None or original is None or original.changed_at >= seen_version:  # another beat was first
            return
        days = working_days.decode(original.working_days).days
        edited = working_days.decode(copied).edited(days, max(now, seen_version + timedelta(microseconds=1)))
        original.working_days, original.changed_at = working_days.encode(edited), edited.changed_at
        original.is_retiming = True
    log.warning("shard 0 has lost an edit of the calendar %s; all tasks now follow its earlier days", name)


def _update_calendar(name: str) -> bool:
    with db.transaction() as session:
        calendars.lock(session, name)  # before the reading, as above
        originals = _read_first(select(Calendar.__table__).where(Calendar.name == name))
        if originals:
            values = originals[0]._asdict() | {"is_retiming": True}
            session.execute(upsert(Calendar).values(values).on_conflict_do_update(index_elements=["name"], set_=values))
            return True
        # a task may have got this calendar just after the deletion had checked for tasks
        is_used = select(Task.id).where(Task.calendar_name == name, models.is_in_use(Task)).exists()
        return bool(session.scalar(delete(Calendar).where(Calendar.name == name, ~is_used).returning(Calendar.name)))


def update_predecessors(shard: int) -> int:
    """Give the followers in the current shard the names and time zones of their predecessors in another one."""
    known = defaultdict(set)
    with db.statement() as session:
        for follower in session.execute(_KNOWN_PREDECESSORS):
            if layout.of_task(follower.predecessor_id) == shard:
                known[follower.predecessor_id].add((follower.name, follower.zone))
    if not known:
        return 0
    with sessions.transaction(shard) as session:
        present = session.execute(_READ_PREDECESSORS, {"ids": list(known)}).all()
    changed = [task for task in present if known[task.id] != {(task.name, task.zone)}]
    for task in changed:
        with db.transaction() as session:
            chains.inherit(session, task.id, task.name, task.zone)
    return len(changed)


def _read_first(query: Any) -> Sequence[Any]:
    with shards.on(shards.FIRST), db.statement() as session:
        return session.execute(query).all()


_KNOWN_PREDECESSORS = text("""
    SELECT DISTINCT predecessor_id, schedule ->> 'task' AS name, inherited_timezone AS zone FROM tasks
    WHERE predecessor_id IS NOT NULL AND state IN ('active', 'paused')
""")
_READ_PREDECESSORS = text("""
    SELECT id, name, coalesce(inherited_timezone, schedule ->> 'timezone', 'UTC') AS zone FROM tasks
    WHERE id = ANY (CAST(:ids AS uuid[]))
""")
