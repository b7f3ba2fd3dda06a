"""Creates or changes a task with all checks, reads it for a forecast, and rolls the change back.

The other tasks are the baseline that a beat has stored, and one small batch of the tasks that it lacks. A beat stores
no baseline while that batch can hold all due tasks, so a small installation gets an exact answer.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.orm import Session

from app import db, forecast, queries, schemas, settings
from app.forecast import ForecastInput, baseline, batches, calculation, groups
from app.forecast.baseline import Baseline
from app.forecast.groups import Group
from app.forecast.outlook import Queue
from app.forecast.queue_model import Loads
from app.tasks import operations

Fields = Mapping[str, Any]

SCHEMA = schemas.TaskSchema()

MAX_ADDED = 60
"""The maximum number of minutes in `Effect.new_late_minutes`."""

PARTIAL = (
    "The effect counts only {:,} of the other due tasks, so more runs may be late than it shows. With more tasks, a dry"
    " run needs a key that is not restricted to labels, and a current forecast. Beats store one about every minute."
)
NEW_TASKS = "The effect leaves out some of the tasks that were created since the last forecast. Try again in a minute."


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
    is_partial: bool
    """Whether other tasks are left out."""


@dataclass(frozen=True, kw_only=True)
class DryRun:
    """The result of a change that was rolled back."""

    task: dict[str, Any]
    """The task as the API would have returned it."""
    warnings: list[str]
    queue: str
    stored: Baseline | None
    is_stored: bool
    """Whether `stored` includes the task."""
    others: ForecastInput
    """The other tasks that `stored` lacks."""
    before: Sequence[Group]
    """The task before the change. Empty if the task is new."""
    after: Sequence[Group]
    alone: ForecastInput
    """The task after the change, from now. The other fields start with `stored`, up to some minutes earlier."""

    def effect(self) -> Effect:
        """Compute the effect on the next day. Call it outside of a transaction, because it takes a while."""
        stored = self.stored.loads if self.stored else {}
        if self.is_stored:
            stored = baseline.subtract(stored, replace(self.others, groups=self.before).add_up().loads)
        before = self._simulate(stored, self.before)
        after = before if list(self.after) == list(self.before) else self._simulate(stored, self.after)
        alone = self.alone.compute()
        new_late_minutes = sorted(_late_minutes(after) - _late_minutes(before))[:MAX_ADDED]
        return Effect(
            start=self.others.start,
            minutes=self.others.minutes,
            runs=alone.runs,
            work_seconds=None if alone.unknown_share else sum(queue.total_work_seconds for queue in alone.queues),
            before=self._figures(before),
            after=self._figures(after),
            new_late_minutes=[self.others.start + minute * forecast.MINUTE for minute in new_late_minutes],
            is_partial=self.others.left_out > 0,
        )

    def _simulate(self, stored: Loads, task: Sequence[Group]) -> list[Queue]:
        workload = replace(self.others, groups=[*self.others.groups, *task]).add_up()
        loads = baseline.add(workload.loads, stored)
        return calculation.simulate(loads, self.others.pools, self.others.minutes, settings.load().external_queues)

    def _figures(self, queues: Sequence[Queue]) -> Figures:
        return Figures(
            late_minutes=len(_late_minutes(queues)),
            max_wait=max((queue.max_wait for queue in queues), default=0.0),
            utilization=next((queue.peak_utilization for queue in queues if queue.name == self.queue), None),
        )


def create(session: Session, now: datetime, fields: Fields) -> DryRun:
    """Create a task, read it, and roll back. Raise the same errors as `lifecycle.create`."""
    stored = forecast.stored_baseline(session)
    others = _read_others(session, now, stored)
    with db.rolled_back(session):
        return _read_task(session, now, stored, others, operations.create(session, now, fields))


def change(session: Session, now: datetime, task_id: UUID, fields: Fields, *, version: int | None = None) -> DryRun:
    """Change a task, read it, and roll back. Raise the same errors as `lifecycle.change`."""
    queries.task(session, task_id)  # raises NotFound
    stored = forecast.stored_baseline(session)
    others = _read_others(session, now, stored, task_id)
    before = groups.read(session, others.start, others.minutes, [task_id])
    with db.rolled_back(session):
        saved = operations.change(session, now, task_id, fields, version=version)
        is_stored = stored is not None and saved.task.created_at <= stored.read_at
        return replace(_read_task(session, now, stored, others, saved), before=before, is_stored=is_stored)


def _read_others(
    session: Session, now: datetime, stored: Baseline | None, task_id: UUID | None = None
) -> ForecastInput:
    wanted = batches.Filter(except_id=task_id, created_after=stored.read_at if stored else None)
    return forecast.read(session, stored.start if stored else now, wanted=wanted, size=forecast.MAX_LIVE_TASKS)


def _read_task(
    session: Session, now: datetime, stored: Baseline | None, others: ForecastInput, saved: operations.Saved
) -> DryRun:
    session.flush()
    task = saved.task
    after = groups.read(session, others.start, others.minutes, [task.id])
    alone = replace(others, groups=after)
    if (start := forecast.start_after(now)) != others.start:
        alone = replace(others, start=start, groups=groups.read(session, start, others.minutes, [task.id]))
    if others.left_out and stored is None:
        saved.warnings.append(PARTIAL.format(forecast.MAX_LIVE_TASKS))
    elif others.left_out:
        saved.warnings.append(NEW_TASKS)
    return DryRun(
        task=dict(SCHEMA.dump(task)),
        warnings=saved.warnings,
        queue=task.queue,
        stored=stored,
        is_stored=False,
        others=others,
        before=(),
        after=after,
        alone=alone,
    )


def _late_minutes(queues: Sequence[Queue]) -> set[int]:
    return {minute for queue in queues for minute in queue.late_minutes}
