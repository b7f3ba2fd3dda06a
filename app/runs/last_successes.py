"""The success of a task with the latest planned time, which its next runs can read.

A task gets a row once a run reads that success, or has nothing to do. From then on, a trigger on `runs` updates the row
together with each success. So other tasks pay nothing, and neither skips nor retention affect the row.
"""

from collections.abc import Collection, Mapping
from typing import Any
from uuid import UUID

from sqlalchemy import insert, text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.json_values import format_time
from app.models import IS_REPEAT, LastSuccess

MAX_MOVED = 100
"""The newest runs up to the last successful slot that are compared, because a calendar may have changed their order."""


@db.relayed
def read(task_id: UUID) -> Any:
    """Return the columns of a `LastSuccess`, and as `start` the task's start or creation. May raise Unavailable."""
    with db.lookups() as session:  # in a worker, this waits for a free connection instead of failing in a burst
        if row := session.execute(_READ, {"ids": [task_id]}).one_or_none():
            return row
        # otherwise the search could miss a success whose trigger has missed the row
        session.execute(_LOCK_RUNNING, {"id": task_id})
        track(session, [task_id])
        return session.execute(_READ, {"ids": [task_id]}).one()


def track(session: Session, task_ids: Collection[UUID]) -> None:
    """Give each of these tasks its row, unless it has one."""
    db.execute(session, _TRACK, {"ids": list(task_ids)})


def export(session: Session, task_ids: Collection[UUID]) -> dict[UUID, dict[str, Any]]:
    """Return the stored successes of these tasks of one shard, as a complete export has them."""
    return {
        row.task_id: {
            "id": str(row.run_id),
            "planned_for": format_time(row.planned_for),
            "started_at": format_time(row.started_at),
            "result": row.result,
        }
        for row in db.execute(session, _READ, {"ids": list(task_ids)})
        if row.run_id
    }


def store(session: Session, exported: Mapping[UUID, Mapping[str, Any]]) -> None:
    """Store the results of `export` for new tasks."""
    rows = []
    for task_id, success in exported.items():
        fields = {name: success[name] for name in ("planned_for", "started_at", "result")}
        rows.append(fields | {"task_id": task_id, "run_id": success["id"]})
    if rows:
        session.execute(insert(LastSuccess), rows)


_READ = text(f"""
    SELECT task_id, run_id, planned_for, started_at, {run_conditions.READABLE_RESULT} AS result,
        (SELECT coalesce(starts_at, created_at) FROM public.tasks WHERE id = task_id) AS start
    FROM last_successes AS cause WHERE task_id = ANY (CAST(:ids AS uuid[]))
""")  # noqa: S608 - a constant

_LOCK_RUNNING = text("""
    SELECT FROM runs WHERE task_id = :id AND finished_at IS NULL AND state = 'running' ORDER BY id FOR SHARE
""")

# The trigger has the same rules. A run with its own arguments counts only if it repeats a scheduled run.
_RUNS = """
    SELECT id, coalesce(planned_for, scheduled_for) AS planned, coalesce(started_at, finished_at) AS started_at, result,
        scheduled_for, state, kwargs IS NULL OR planned_for = date_trunc('milliseconds', planned_for) AS counts
    FROM runs WHERE task_id = new.id
"""
_TRACK = text(f"""
    INSERT INTO last_successes (task_id, run_id, planned_for, started_at, result)
    SELECT new.id, run.id, planned, started_at, result
    FROM (
        SELECT id FROM unnest(CAST(:ids AS uuid[])) AS id
        WHERE (SELECT true FROM last_successes WHERE task_id = id) IS NULL OFFSET 0
    ) AS new
    LEFT JOIN LATERAL (
        SELECT * FROM (
            (
                {_RUNS} AND scheduled_for <= (
                    SELECT scheduled_for FROM runs WHERE task_id = new.id AND state = 'succeeded' AND kwargs IS NULL
                    ORDER BY scheduled_for DESC LIMIT 1
                )
                ORDER BY scheduled_for DESC LIMIT {MAX_MOVED}
            )
            UNION ALL ({_RUNS} AND {IS_REPEAT})
        ) AS candidates
        WHERE state = 'succeeded' AND counts
        ORDER BY planned DESC, scheduled_for LIMIT 1
    ) AS run ON true
    ORDER BY new.id
    ON CONFLICT DO NOTHING
""")  # noqa: S608 - constants
