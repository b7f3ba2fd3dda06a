"""Conditions that keep a confirmed action to the items of its preview.

A preview is identified by the time `as_of` at which it was read, so its size and the number of shards do not matter.
The action applies its filters again, and adds one of these conditions. Each is true without `as_of`.
"""

from collections.abc import Collection
from datetime import datetime

from sqlalchemy import ColumnElement, exists, false, func, true

from app.enums import WAITING, RunState
from app.models import Attempt, Incident, Run, Task


def run_had_ended(as_of: datetime | None) -> ColumnElement[bool]:
    return true() if as_of is None else Run.finished_at <= as_of


def run_was_in(states: Collection[RunState], as_of: datetime | None) -> ColumnElement[bool]:
    """Return the condition that a run which is in one of these open states was in one of them at the preview."""
    if as_of is None:
        return true()
    was_open = func.greatest(Run.fired_at, Run.retried_at) <= as_of
    attempt = exists().where(Attempt.run_id == Run.id, Attempt.scheduled_for == Run.scheduled_for).correlate(Run)
    is_same_attempt = (Run.state == RunState.RUNNING) & func.coalesce(Run.attempt_started_at <= as_of, false())
    was_running = is_same_attempt | attempt.where(Attempt.started_at <= as_of, Attempt.finished_at > as_of)
    if RunState.RUNNING in states:
        return was_open & was_running if WAITING.isdisjoint(states) else was_open
    if WAITING.issubset(states):
        return was_open & ~was_running
    if RunState.RETRYING in states:
        return was_open & ~attempt.where(Attempt.finished_at > as_of)
    # `published_at` of a pending run also changes with each try to send it
    is_unsent = (Run.state == RunState.PENDING) & (Run.attempt == 1)
    return was_open & ~was_running & (is_unsent | (func.coalesce(Run.published_at, Run.fired_at) <= as_of))


def task_is_unchanged(as_of: datetime | None, *, was_completed: bool = False) -> ColumnElement[bool]:
    """Return the condition that a task was not created, edited, paused or resumed after the preview."""
    if as_of is None:
        return true()
    if was_completed:  # firing completes a task without setting `updated_at`
        return func.greatest(Task.updated_at, Task.last_run_at) <= as_of
    return Task.updated_at <= as_of


def incident_was_open(as_of: datetime | None) -> ColumnElement[bool]:
    """Return the condition for an open incident. Its last occurrence counts if it has reopened, which has no stamp."""
    if as_of is None:
        return true()
    return (Incident.opened_at <= as_of) & ((Incident.reopened == 0) | (Incident.last_seen_at <= as_of))
