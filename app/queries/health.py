"""The health of tasks, according to their open incidents. So a run that succeeds on time needs no additional write."""

from collections.abc import Collection
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Row, column, text
from sqlalchemy.orm import Session

from app import db, models, shards
from app.access import actors
from app.enums import Health
from app.monitoring import nodes
from app.monitoring.obstacle import Obstacle, no_worker

STATUS = """
    CASE
        WHEN tasks.state = 'paused' THEN 'paused'
        WHEN tasks.id IN (SELECT task_id FROM incidents WHERE closed_at IS NULL AND kind = 'failed') THEN 'failing'
        WHEN tasks.state = 'completed' THEN 'finished'
        WHEN tasks.id IN (SELECT task_id FROM incidents WHERE closed_at IS NULL AND kind IN ('late', 'missed'))
            THEN 'late'
        ELSE 'healthy'
    END
"""
"""The SQL expression for the `Health` of a task that is not deleted."""


@dataclass(frozen=True, kw_only=True)
class TaskHealth:
    """Whether a task works. `run_id` and `error` are None, and `failures` is 0, unless its last runs failed."""

    status: Health
    obstacles: list[Obstacle]
    """The known reasons why its next run cannot succeed. They do not affect `status`."""
    state: str
    """The state of the task."""
    labels: dict[str, str]
    """The labels of the task."""
    note: str | None
    """The note of the task."""
    since: datetime | None
    """When the failures or delays began."""
    failures: int
    """Number of failed runs since then."""
    last_success_at: datetime | None
    """When a run last succeeded. None if none of the last thousand runs did."""
    run_id: UUID | None
    """The last failed run."""
    error: dict[str, Any] | None
    """The error of that run, or of a Celery call that it has sent."""
    running_id: UUID | None
    """The run that has been running the longest."""
    running_since: datetime | None
    """When its current attempt started."""
    paused_by: str | None
    """The name of the actor who paused the task, `Punctual` if it did so by itself, or None if this is unknown."""
    paused_by_id: str | None
    """The id of that actor, because names are not unique. None for Punctual."""
    paused_at: datetime | None


def health(session: Session, task_ids: Collection[UUID]) -> dict[UUID, TaskHealth]:
    """Return the health of tasks that the session's actor may see."""
    return shards.ask_by_task(session, task_ids, _read)


def _read(session: Session, task_ids: list[UUID]) -> dict[UUID, TaskHealth]:
    return {row.id: from_row(session, row) for row in db.execute(session, _OF_LIST, {"task_ids": task_ids})}


def from_row(session: Session, row: Row[*tuple[Any, ...]]) -> TaskHealth:
    """Return the health in a row with the columns of HEALTH_TABLE."""
    actor = actors.current(session)
    obstacles = []
    for kind, message, remedy, predecessor_queue, predecessor_labels in row.obstacles or ():
        if actor is None or predecessor_queue is None or actor.can_see(predecessor_queue, predecessor_labels):
            obstacles.append(Obstacle(kind=kind, message=message, remedy=remedy))
    if row.unserved_queue is not None:
        obstacles.append(no_worker(row.unserved_queue))
    values = {name: getattr(row, name) for name in _FIELDS}
    values["obstacles"] = sorted(obstacles, key=lambda obstacle: obstacle.kind)
    return TaskHealth(**values)


_FIELDS = [field.name for field in fields(TaskHealth)]

# An incident that was never reopened began with the first failure after a success. So the search for that success
# starts there, and need not read the failed runs. OFFSET and BETWEEN keep the lookups by key. When an outage begins,
# the statistics promise no open incident and one run per slot, so PostgreSQL would join all failures with each other.
_QUERY = f"""
    SELECT
        tasks.id,
        {STATUS} AS status,
        (
            SELECT json_agg(json_build_array(kind, message, remedy, predecessor_queue, predecessor_labels))
            FROM obstacles
            WHERE task_id = tasks.id AND tasks.state IN ('active', 'paused')
        ) AS obstacles,
        tasks.state,
        tasks.labels,
        tasks.note,
        (
            SELECT min(opened_at)
            FROM incidents
            WHERE task_id = tasks.id AND closed_at IS NULL AND kind IN ('failed', 'late', 'missed')
        ) AS since,
        coalesce(failing.occurrences, 0) AS failures,
        running.id AS running_id,
        running.attempt_started_at AS running_since,
        last_failure.id AS run_id,
        coalesce(
            last_failure.error,
            CASE WHEN failing.note IS NOT NULL -- only a failed call has one
                THEN jsonb_build_object('type', 'FailedCall', 'message', failing.note, 'traceback', NULL)
            END
        ) AS error,
        (
            SELECT finished_at
            FROM (
                SELECT state, finished_at
                FROM runs
                WHERE task_id = tasks.id
                    AND scheduled_for < CASE failing.reopened WHEN 0 THEN failing.scheduled_for ELSE 'infinity' END
                ORDER BY scheduled_for DESC
                LIMIT 1000
            ) AS recent
            WHERE state = 'succeeded'
            LIMIT 1
        ) AS last_success_at,
        CASE WHEN auto_pause.last_seen_at > coalesce(pause.at, '-infinity') THEN 'Punctual' ELSE pause.actor_name END
            AS paused_by,
        CASE WHEN auto_pause.last_seen_at > pause.at THEN NULL ELSE pause.actor END AS paused_by_id,
        greatest(pause.at, auto_pause.last_seen_at) AS paused_at,
        CASE
            WHEN tasks.state IN ('active', 'paused') AND NOT tasks.{models.SYSTEM_TARGET}
                AND tasks.queue IN ({nodes.UNSERVED_QUEUES})
            THEN tasks.queue
        END AS unserved_queue
    FROM tasks
    LEFT JOIN LATERAL (
        SELECT occurrences, note, reopened, scheduled_for, last_slot
        FROM incidents WHERE task_id = tasks.id AND kind = 'failed' AND closed_at IS NULL OFFSET 0
    ) AS failing ON true
    LEFT JOIN LATERAL (
        SELECT id, error FROM runs
        WHERE task_id = tasks.id AND scheduled_for BETWEEN failing.last_slot AND failing.last_slot OFFSET 0
    ) AS last_failure ON true
    LEFT JOIN (
        SELECT DISTINCT ON (task_id) task_id, id, attempt_started_at
        FROM (SELECT task_id, id, attempt_started_at FROM runs WHERE state = 'running' {{}}) AS open_runs
        WHERE task_id = ANY (:task_ids)
        ORDER BY task_id, attempt_started_at
    ) AS running ON running.task_id = tasks.id
    LEFT JOIN LATERAL (
        SELECT last_seen_at
        FROM incidents WHERE task_id = tasks.id AND kind = 'paused' AND closed_at IS NULL AND tasks.state = 'paused'
        OFFSET 0
    ) AS auto_pause ON true
    LEFT JOIN LATERAL (
        SELECT actor, actor_name, at, action
        FROM audit
        WHERE tasks.state = 'paused' AND subject_id = CAST(tasks.id AS text) AND action IN ('pause', 'resume')
        ORDER BY id DESC
        LIMIT 1
    ) AS pause ON pause.action = 'pause'
    WHERE tasks.id = ANY (:task_ids)
"""  # noqa: S608 - a constant

# A list reads all running runs, which the workers' capacity bounds. That saves a lookup for each task in each month.
_OF_LIST = text(_QUERY.format("OFFSET 0"))
_OF_ONE = text(_QUERY.format("AND finished_at IS NULL"))

HEALTH_TABLE = _OF_ONE.columns(*map(column, ["id", *_FIELDS, "unserved_queue"])).subquery("health")
"""The health of the task in the parameter `task_ids`, to join with."""
