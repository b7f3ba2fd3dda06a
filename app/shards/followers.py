"""Makes followers due whose predecessors are in another shard.

The predecessor's shard lists such tasks in `followed_tasks`. A trigger copies each of their outcomes to
`outgoing_outcomes`, in the same transaction. `deliver` turns these into the `due_followers` of the other shard.
"""

from collections.abc import Collection, Mapping
from datetime import timedelta
from itertools import groupby
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.db import shards
from app.enums import RunState
from app.shards import layout, sessions

BATCH = 200
"""Outcomes to deliver at once. Each may carry a result of 64 KiB."""

HOLD_TIME = timedelta(minutes=5)
"""The longest time for which outcomes wait for the rest of an import, or for its repetition after a failure."""


def note_followed(predecessor_ids: Collection[UUID]) -> None:
    """Have the outcomes of these tasks delivered to the current shard. Call it before their followers are committed.

    If that commit fails, the outcomes find no follower here, which is harmless.
    """
    own = shards.current()
    for shard in sessions.others():
        if task_ids := [task_id for task_id in predecessor_ids if layout.of_task(task_id) == shard]:
            with sessions.transaction(shard) as session:
                session.execute(_NOTE, {"ids": task_ids, "shard": own})


def hold_outcomes(session: Session, changed_ids: Collection[UUID], followed: Mapping[int, Collection[UUID]]) -> None:
    """Keep the outcomes of changed tasks, and of the tasks after them, in this shard until `release_outcomes`.

    `followed` has the tasks that will get followers in each other shard. Call this in the transaction of the change,
    because a task that is due at once races with the commits of its followers.
    """
    for shard, task_ids in followed.items():
        session.execute(_NOTE, {"ids": list(task_ids), "shard": shard})
    session.execute(_HOLD, {"ids": list(changed_ids), "time": HOLD_TIME})


def release_outcomes(session: Session, task_ids: Collection[UUID]) -> None:
    """Reverse `hold_outcomes`."""
    session.execute(_RELEASE, {"ids": list(task_ids)})


def deliver(shard: int) -> int:
    """Deliver the oldest outcomes for another shard, and return their number.

    A second beat, or this one after a crash, may deliver them again. That shard ignores a slot that is due or has run.
    """
    with db.statement() as session:
        outcomes = session.execute(_OLDEST, {"shard": shard}).all()
    if not outcomes:
        return 0
    with sessions.transaction(shard) as session:
        for is_skip, alike in groupby(outcomes, lambda outcome: outcome.run_state.startswith(RunState.SKIPPED)):
            session.execute(_NOTE_SKIP if is_skip else _MAKE_DUE, [outcome._asdict() for outcome in alike])
    delivered = db.table_values("done", id=(row.run_id for row in outcomes), state=(row.run_state for row in outcomes))
    with db.transaction() as session:
        db.execute(session, _DELETE, delivered | {"shard": shard})
    return len(outcomes)


def correct_followed(session: Session) -> None:
    """List exactly the tasks that have followers in other shards. A deletion or a restore may have changed them."""
    if not sessions.others():
        return  # it has no views
    db.lock(sessions.coordinator(session), db.Lock.CHAINS, shared=True)  # a noted follower may not be committed yet
    session.execute(_FORGET_UNFOLLOWED)
    session.execute(text(NOTE_ALL))


_FOLLOWED = """
    SELECT DISTINCT predecessor_id, shard FROM punctual_everywhere.tasks
    WHERE predecessor_id IS NOT NULL AND state IN ('active', 'paused')
        AND shard <> (SELECT number FROM public.shard_membership) AND predecessor_id IN (SELECT id FROM public.tasks)
"""
NOTE_ALL = f"INSERT INTO public.followed_tasks (task_id, shard) {_FOLLOWED} ON CONFLICT DO NOTHING"

_IS_HELD = "coalesce(held_until > statement_timestamp(), false)"

_FORGET_UNFOLLOWED = text(f"""
    DELETE FROM followed_tasks WHERE NOT {_IS_HELD} AND (task_id, shard) NOT IN ({_FOLLOWED})
""")  # noqa: S608 - constants

_SET_HOLD = """
    WITH RECURSIVE later (id) AS (
        SELECT unnest(CAST(:ids AS uuid[]))
        UNION
        SELECT tasks.id FROM later JOIN tasks ON predecessor_id = later.id AND state IN ('active', 'paused')
    )
    UPDATE followed_tasks SET held_until = {until} WHERE task_id IN (SELECT id FROM later)
"""
_HOLD = text(_SET_HOLD.format(until="statement_timestamp() + :time"))
_RELEASE = text(_SET_HOLD.format(until="NULL") + "AND held_until IS NOT NULL")

_NOTE = text("""
    INSERT INTO followed_tasks (task_id, shard) SELECT unnest(CAST(:ids AS uuid[])), :shard ON CONFLICT DO NOTHING
""")

# JSON stays text, because Python could not read a deeply nested result.
_OLDEST = text(f"""
    SELECT task_id, slot, run_id, run_name, run_state, run_trigger, CAST(result AS text), CAST(error AS text), due_at,
        planned_for
    FROM outgoing_outcomes AS outcome
    WHERE shard = :shard AND NOT EXISTS (
        SELECT FROM followed_tasks WHERE (task_id, shard) = (outcome.task_id, outcome.shard) AND {_IS_HELD}
    )
    ORDER BY due_at LIMIT {BATCH}
""")  # noqa: S608 - a constant

# This selects the same followers as the trigger `note_followers` does within a shard.
_MAKE_DUE = text("""
    INSERT INTO due_followers (
        task_id, slot, run_id, run_name, run_state, run_trigger, result, error, due_at, planned_for
    )
    SELECT id, :slot, :run_id, :run_name, CAST(:run_state AS text), :run_trigger, CAST(:result AS jsonb),
        CAST(:error AS jsonb), :due_at, :planned_for
    FROM tasks
    WHERE predecessor_id = :task_id AND state IN ('active', 'paused')
        AND schedule ->> 'on' IN (CAST(:run_state AS text), 'ended')
    ON CONFLICT DO NOTHING
""")

_NOTE_SKIP = text("SELECT note_skip(:task_id, :slot, :run_id, :run_name, :run_trigger, :due_at, :planned_for)")

_DELETE = text("""
    DELETE FROM outgoing_outcomes
    USING unnest(CAST(:done_id AS uuid[]), CAST(:done_state AS text[])) AS done (id, state)
    WHERE (shard, run_id, run_state) = (:shard, done.id, done.state)
""")
