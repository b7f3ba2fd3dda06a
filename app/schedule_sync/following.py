"""Gives one task the definition of its enabled entry. An entry keeps its task for life."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, json_values
from app.dispatch import planning, positions
from app.enums import DisabledReason, TaskState
from app.models import SourceEntry, Task
from app.schedule_sync import defaults, entries, rhythm, unsent_runs
from app.schedules import policies
from app.tasks import lifecycle
from app.tasks.actions import restoring
from app.tasks.calendars import calendars
from app.tasks.fields import columns
from app.tasks.pauses import paused_slots, pausing
from app.tasks.timing import upcoming
from app.tasks.timing.one_time import is_one_time
from punctual import schedule_types

Fields = Mapping[str, Any]

MANAGED_FIELDS = (
    *("name", "description", "target", "args", "kwargs", "queue", "priority", "schedule", "starts_at", "ends_at"),
    *("max_runs", "timeout", "expires", "message_headers", "message_priority", "sent_by"),
)
"""The fields that follow the entry. People may change all others, such as `notify` and `retry`."""

_CALENDAR_PARTS = ("calendar", "on_closed", "working_day")


def follow(
    session: Session, now: datetime, entry: SourceEntry, task: Task, item: Fields, definition: Fields, *, is_new: bool
) -> None:
    """Change and enable a task. Its pause stays. May raise Invalid, Conflict or Forbidden."""
    values = defaults.given(definition)
    policy_changes = defaults.changes(entry, task, values)  # first, because a new schedule may reset the window
    if task.state == TaskState.ACTIVE or (task.state == TaskState.PAUSED and paused_slots.has_future(task, now)):
        _change(session, now, entry, task, item, definition, is_new=is_new)
    elif _is_renewed(now, entry, task, item, definition) and not _has_ended(session, now, definition):
        _renew(session, now, entry, task, item, definition)
    else:
        return
    if entry.digest == unsent_runs.GIVEN_BACK:
        unsent_runs.take_back(session, task)
    if policy_changes:
        lifecycle.change(session, now, task.id, policy_changes)
    entry.defaults = (entry.defaults or {}) | values


def must_wait(session: Session, task: Task, definition: Fields) -> bool:
    """Return whether a new call would replace that of a completed task, whose last run has not started yet."""
    if task.state != TaskState.COMPLETED:
        return False
    if all(_is_equal(definition[name], getattr(task, name)) for name in ("target", "args", "kwargs")):
        return False
    return session.scalar(select(Task.id).where(Task.id == task.id, entries.HAS_UNSTARTED_RUN)) is not None


def _is_renewed(now: datetime, entry: SourceEntry, task: Task, item: Fields, definition: Fields) -> bool:
    """Return whether the app wants further runs of a task that has no slot left."""
    if task.state == TaskState.DELETED or not entry.is_enabled:
        return True
    if entry.digest == unsent_runs.GIVEN_BACK and not item["total_run_count"]:
        return True  # the app's own scheduler has ended before the call
    if definition["max_runs"] and task.run_count:
        return False  # the app has not disabled its one-time entry yet
    return bool(_differences(now, task, _keep_anchor(task, definition)).keys() & lifecycle.TIMING_FIELDS)


def _renew(session: Session, now: datetime, entry: SourceEntry, task: Task, item: Fields, definition: Fields) -> None:
    restoring.reopen(session, now, task, definition["name"])
    positions.restart_count(task)
    count_from(entry, task, item)
    start = rhythm.start(now, item, definition, task.last_run_at)
    # always with the target, so that the call passes the same checks as that of a new task
    changed = _differences(now, task, start.definition) | {"target": definition["target"]}
    lifecycle.change(session, now, task.id, changed)
    # an entry without a last run is new to the app, and catches up on nothing
    continue_after(task, now, item["last_run_at"] and start.after)


def _change(
    session: Session, now: datetime, entry: SourceEntry, task: Task, item: Fields, definition: Fields, *, is_new: bool
) -> None:
    # the app's own scheduler may have sent calls meanwhile
    is_returning = task.state == TaskState.PAUSED and (is_new or task.disabled_reason == DisabledReason.RELEASED)
    is_returning |= entry.digest == unsent_runs.GIVEN_BACK  # over the broker, it pauses no task
    restarts = is_returning or rhythm.must_restart(entry, task, item, definition)
    start = rhythm.start(now, item, definition, task.last_run_at)
    changed = _differences(now, task, start.definition if restarts else _keep_anchor(task, definition))
    if changed.keys() & lifecycle.TIMING_FIELDS and _has_ended(session, now, definition):
        pausing.disable_all(session, now, [task], DisabledReason.APP)
        return
    if changed:
        lifecycle.change(session, now, task.id, changed)
    if is_returning:
        count_from(entry, task, item)
    if restarts or ("schedule" in changed and is_one_time(task.schedule)):
        continue_after(task, now, start.after)
    pausing.enable(session, now, task, "last" if restarts else "now")


def _keep_calendar(task: Task, schedule: Fields) -> Fields:
    """Keep the calendar that a person has added, also if a crontab becomes a rule."""
    if not schedule_types.of(schedule).has_local_times:
        return schedule
    kept = {part: task.schedule[part] for part in _CALENDAR_PARTS if part in task.schedule}
    return {**kept, **schedule}


def count_from(entry: SourceEntry, task: Task, item: Fields) -> None:
    entry.count_offset = item["total_run_count"] - task.run_count
    entry.written_count = item["total_run_count"]


def _keep_anchor(task: Task, definition: Fields) -> Fields:
    """Keep the rhythm of an interval, because the app's last run may be out of date."""
    if "anchor" not in task.schedule or "anchor" not in definition["schedule"]:
        return definition
    if definition["starts_at"] != task.starts_at:
        return definition
    return {**definition, "schedule": definition["schedule"] | {"anchor": task.schedule["anchor"]}}


def _differences(now: datetime, task: Task, definition: Fields) -> dict[str, Any]:
    """Return the fields of a definition that would change its task. May raise Invalid."""
    fields = {name: definition[name] for name in MANAGED_FIELDS if name in definition}
    fields["labels"] = task.labels | definition["labels"]
    fields["schedule"] = _keep_calendar(task, fields["schedule"])
    if not schedule_types.of(fields["schedule"]).has_slots:
        fields["jitter"] = definition["jitter"]  # a person's jitter needs slots
    merged = columns.merge(task, fields, now)
    return {name: fields[name] for name in fields if not _is_equal(merged[name], getattr(task, name))}


def _is_equal(new: Any, stored: Any) -> bool:
    return json_values.is_equal(new, stored) if isinstance(new, dict | list) else bool(new == stored)


def _has_ended(session: Session, now: datetime, definition: Fields) -> bool:
    return not continue_after(build(session, now, definition), now, None)


def build(session: Session, now: datetime, definition: Fields) -> Task:
    task = columns.build(session, now, definition)
    calendars.attach(session, task)
    return task


def continue_after(task: Task, now: datetime, last_run_at: datetime | None) -> bool:
    """Set the slot that follows the app's last run. Return whether there is one.

    Of the slots that have passed, only the newest counts, because a restarted `celery beat` sends one call.
    """
    if not schedule_types.of(task.schedule).has_slots:
        return True
    if is_one_time(task.schedule):
        columns.set_next_slot(task, now)
        if task.next_run_at and task.last_run_at and task.next_run_at <= task.last_run_at:
            # the app wants another call at once, but each slot of a task has only one run
            unused = max(now, task.last_run_at + timedelta(milliseconds=1))
            positions.move_to(task, upcoming.to_milliseconds(unused))
        return task.next_run_at is not None
    timetable = planning.timetable(task, now)
    positions.move_to(task, timetable.next_after(last_run_at or now))
    if task.next_run_at is not None and task.next_run_at < now:
        with suppress(errors.TooSlow):  # the catch-up policy then decides
            positions.move_to(
                task, max(policies.newest_slots(timetable, task.next_run_at, now, 1), default=task.next_run_at)
            )
    return task.next_run_at is not None
