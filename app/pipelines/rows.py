"""The types of the rows that this package reads. They are protocols, so that no row must be copied."""

from datetime import datetime, timedelta
from typing import Protocol
from uuid import UUID

from app.models import JSON


class Labelled(Protocol):
    """The columns that decide whether a key can read a task."""

    queue: str
    labels: JSON


class Scoped(Labelled, Protocol):
    """The columns that decide which tasks a wait can read."""

    wait_scope: JSON | None


class TaskRow(Scoped, Protocol):
    """A task that `awaited.find` returns."""

    id: UUID
    name: str
    state: str
    target: str
    created_at: datetime
    updated_at: datetime
    predecessor_id: UUID | None
    schedule: JSON
    jitter: timedelta
    starts_at: datetime | None
    ends_at: datetime | None
    next_run_at: datetime | None
    last_run_at: datetime | None
    catchup_policy: str
    expires: timedelta | None
    calendar_days: str | None
    wait_kwargs: JSON
    """The arguments of a wait. Empty for other tasks."""


class WaitRow(Protocol):
    """An active or paused wait."""

    id: UUID
    name: str
    state: str
    kwargs: JSON
    wait_scope: JSON


class LaterRow(Protocol):
    """A task on a path that `graph.find_later` follows."""

    id: UUID
    name: str | None
    """None for a given task of another shard."""
    is_later: bool
    """False for the given tasks, at which the paths begin."""
    is_wait: bool


class ChangeRow(Protocol):
    """An entry of the audit log that changed the schedule or the state of a task."""

    at: datetime
    has_schedule: bool
    state: str | None
    """The previous state, if the state changed."""


class Timed(Protocol):
    """The columns that decide to which period a run belongs."""

    scheduled_for: datetime
    planned_for: datetime | None


class RunRow(Timed, Protocol):
    """A run with `reading.COLUMNS`."""

    id: UUID
    due_at: datetime | None
    finished_at: datetime | None
    state: str
    reason: str | None
    trigger: str
    missed: int
    attempt: int
    has_arguments: bool
    is_done: bool
    """Whether it has succeeded, or had nothing to do."""
    was_resumed: bool
    wait_result: object


class FailedWaitRow(RunRow, Protocol):
    """The last run of a wait, which has failed."""

    task_id: UUID
    wait_kwargs: JSON


class UnfinishedRow(RunRow, Protocol):
    """The unfinished work of a task. If the task has no such run, only the last two columns are not null."""

    repaired_at: datetime | None
    is_arriving: bool
    is_leaving: bool


class WaitingRunRow(Timed, Scoped, Protocol):
    """The run of a wait that is being polled."""

    attempt_start: datetime
    first_start: datetime
    """The start of its first attempt since the last retry."""
    opened_at: datetime
    default_timeout: timedelta | None
    """Its timeout, unless the task states one."""
    previous_time: datetime
    previous_end: datetime
