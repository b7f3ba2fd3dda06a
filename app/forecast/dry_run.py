"""Creates or changes a task with all checks, reads it for a forecast, and rolls the change back."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.orm import Session

from app import db, forecast, queries, schemas
from app.forecast import ForecastInput, groups
from app.forecast.groups import Group
from app.forecast.outlook import Outlook
from app.models import Task
from app.tasks import lifecycle
from app.tasks.checks import losses, near_misses

Fields = Mapping[str, Any]

SCHEMA = schemas.TaskSchema()

MAX_ADDED = 60
"""The maximum number of minutes in `Effect.new_late_minutes`."""


@dataclass(frozen=True, kw_only=True)
class Figures:
    """The key figures of an outlook."""

    late_minutes: int
    """Number of minutes with a late run in any queue."""
    max_wait: float
    """The longest time from a slot to the start of its run, in seconds. Infinite if a queue has no worker."""
    utilization: float | None
    """The utilization of the task's queue in its busiest minute, or None if none of our workers serves the queue."""


@dataclass(frozen=True, kw_only=True)
class Effect:
    """The difference that a new or changed task makes to an outlook."""

    start: datetime
    minutes: int
    runs: float
    """The number of runs of the task within the outlook."""
    work_seconds: float | None
    """The total duration of these runs, or None if it is unknown."""
    before: Figures
    after: Figures
    new_late_minutes: list[datetime]
    """The first minutes in which runs are late only because of this task."""


@dataclass(frozen=True, kw_only=True)
class DryRun:
    """The result of a change that was rolled back."""

    task: dict[str, Any]
    """The task as the API would have returned it."""
    warnings: list[str]
    queue: str
    others: ForecastInput
    """All other tasks."""
    before: Sequence[Group]
    """The task before the change. Empty if the task is new."""
    after: Sequence[Group]

    def effect(self) -> Effect:
        """Compute the effect on the next day. Call it outside of a transaction, because it takes a while."""
        before, after, alone = (
            replace(self.others, groups=task_groups).compute()
            for task_groups in ([*self.others.groups, *self.before], [*self.others.groups, *self.after], self.after)
        )
        return Effect(
            start=after.start,
            minutes=after.minutes,
            runs=alone.runs,
            work_seconds=None if alone.unknown_share else sum(queue.total_work_seconds for queue in alone.queues),
            before=self._figures(before),
            after=self._figures(after),
            new_late_minutes=sorted(after.late_minutes - before.late_minutes)[:MAX_ADDED],
        )

    def _figures(self, outlook: Outlook) -> Figures:
        return Figures(
            late_minutes=len(outlook.late_minutes),
            max_wait=max((queue.max_wait for queue in outlook.queues), default=0.0),
            utilization=next((queue.peak_utilization for queue in outlook.queues if queue.name == self.queue), None),
        )


def create(session: Session, now: datetime, fields: Fields) -> DryRun:
    """Create a task, read it, and roll back. Raise the same errors as `lifecycle.create`."""
    forecast_input = forecast.read(session, now)
    with db.rolled_back(session):
        return _read_task(session, forecast_input, lifecycle.create(session, now, fields), ())


def change(session: Session, now: datetime, task_id: UUID, fields: Fields, *, version: int | None = None) -> DryRun:
    """Change a task, read it, and roll back. Raise the same errors as `lifecycle.change`."""
    queries.task(session, task_id)  # raises NotFound
    forecast_input = forecast.read(session, now, condition=Task.id != task_id)
    before = groups.read(session, forecast_input.start, forecast_input.minutes, Task.id == task_id)
    with db.rolled_back(session):
        earlier = losses.remember(lifecycle.lock(session, task_id))
        task = lifecycle.change(session, now, task_id, fields, version=version)
        result = _read_task(session, forecast_input, task, before)
        result.warnings.extend(losses.warnings(earlier, task, now, fields))
        return result


def _read_task(session: Session, forecast_input: ForecastInput, task: Task, before: Sequence[Group]) -> DryRun:
    session.flush()
    after = groups.read(session, forecast_input.start, forecast_input.minutes, Task.id == task.id)
    [saved] = near_misses.of_tasks(session, [task])
    return DryRun(
        task=dict(SCHEMA.dump(task)),
        warnings=saved.warnings,
        queue=task.queue,
        others=forecast_input,
        before=before,
        after=after,
    )
