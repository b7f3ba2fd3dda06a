"""Carries the outcomes that paused followers have not run yet from a complete export into another system.

There they become skipped runs again, so the end of the pause treats them as it would have in the old system.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

import marshmallow as ma
from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, errors, json_values, shards
from app.dispatch import follower_skips, followers
from app.enums import Reason, TaskState, Trigger
from app.models import JSON, Task
from app.runs import kept_slots, transitions
from app.tasks.pauses import paused_slots

Fields = Mapping[str, Any]

MAX_BYTES = 2 * 1024 * 1024
"""Size of the results and errors of one follower. A request must hold its line and that of its predecessor."""


class _Cause(NamedTuple):
    """The run of a predecessor, as `followers.save_causes` reads it."""

    task_id: UUID
    slot: datetime
    run_id: UUID
    due_at: datetime
    handover: JSON


def read(session: Session, tasks: Sequence[Task]) -> dict[UUID, list[Any]]:
    """Return the outcomes of the paused followers among these tasks, newest first."""
    task_ids = [task.id for task in tasks if task.predecessor_id and task.state == TaskState.PAUSED]
    if task_ids:
        db.set_time_limit(session, db.BULK_LIMIT)
    return shards.ask_by_task(session, task_ids, _read_in_shard)


def _read_in_shard(session: Session, task_ids: list[UUID]) -> dict[UUID, list[Any]]:
    by_task = defaultdict(list)
    for row in session.execute(_READ, {"ids": task_ids}):
        by_task[row.task_id].append(row)
    return by_task


def dump(task: Task, rows: Sequence[Any]) -> list[JSON]:
    """Return the newest outcomes for an export, up to the first that an import would reject."""
    dumped = []
    for row in rows:
        if not _is_importable(row.handover):
            break
        # with microseconds, which distinguish the slot of a manual run
        outcome = {"slot": row.slot.isoformat(), "due_at": row.due_at.isoformat()}
        outcome["caused_by"] = {"id": str(row.caused_by), **row.handover}
        if row.planned_for:
            outcome["planned_for"] = row.planned_for.isoformat()
        if name := row.skipped_by or follower_skips.skipped_by(task, row.slot, row.planned_for):
            outcome["skipped_by"] = name
        dumped.append(outcome)
    return dumped


def _is_importable(handover: JSON | None) -> bool:
    if handover is None:  # beyond MAX_BYTES
        return False
    try:
        json_values.check_json(handover["result"])
        json_values.check_json(handover["error"])
    except ma.ValidationError:
        return False
    return True


def of_item(item: Fields) -> list[Fields]:
    return list(item.get("origin", {}).get("outcomes", ()))


def check(now: datetime, item: Fields) -> None:
    """Raise Invalid if an outcome lies in the future, because its run would look like the trace of a wrong clock."""
    for outcome in of_item(item):
        if outcome["slot"] > now or outcome["due_at"] > now:
            message = "One lies in the future. Check the clocks of both systems, and import again."
            raise errors.Invalid(errors={"origin": {"outcomes": [message]}})


def record(session: Session, now: datetime, items: Mapping[Task, Fields]) -> None:
    """Record the outcomes of new, paused followers as skipped runs."""
    runs, causes = [], []
    for task, item in items.items():
        for outcome in of_item(item):
            runs.append(_skipped_run(task, outcome))
            handover = dict(outcome["caused_by"])
            run_id = handover.pop("id")
            causes.append(_Cause(task.id, outcome["slot"], run_id, outcome["due_at"], handover))
    if recorded := transitions.record(session, now, runs):
        followers.save_causes(session, [run for run in runs if run.id in recorded], causes)


def _skipped_run(task: Task, outcome: Fields) -> transitions.NewRun:
    return transitions.NewRun(
        id=transitions.make_run_id(task.id, outcome["slot"]),
        task=task,
        slot=outcome["slot"],
        trigger=Trigger.SCHEDULE,
        planned_for=outcome.get("planned_for"),
        skipped=Reason.BY_USER if "skipped_by" in outcome else Reason.PAUSED,
        skipped_by=outcome.get("skipped_by"),
    )


# With the other policies, at most the newest outcome runs. A second one shows that the chain has not run only once.
_COUNT = f"CASE catchup_policy WHEN 'all' THEN {kept_slots.MAX_OUTCOMES} ELSE 2 END"

# This races with the beats, which turn due slots into runs. One statement sees each outcome in exactly one table.
_READ = text(f"""
    SELECT tasks.id AS task_id, slot, due_at, planned_for, skipped_by, caused_by,
        CASE WHEN sum(octet_length(CAST(handover AS text))) OVER newer <= {MAX_BYTES} THEN handover END AS handover
    FROM tasks, LATERAL (
        SELECT scheduled_for AS slot, due_at, planned_for, skipped_by, caused_by, handover
        FROM ({paused_slots.PAUSED_OUTCOMES} LIMIT {_COUNT}) AS recorded
        UNION ALL
        SELECT slot, due_at, planned_for, NULL, run_id, {followers.HANDOVER}
        FROM due_followers AS cause
        WHERE task_id = tasks.id AND slot BETWEEN coalesce(starts_at, slot) AND coalesce(ends_at, slot)
            AND NOT EXISTS (SELECT FROM runs WHERE task_id = tasks.id AND scheduled_for = slot)
        ORDER BY slot DESC LIMIT {_COUNT}
    ) AS outcome
    WHERE tasks.id = ANY (CAST(:ids AS uuid[]))
    WINDOW newer AS (PARTITION BY tasks.id ORDER BY slot DESC)
    ORDER BY tasks.id, slot DESC
""")  # noqa: S608 - constants
