"""The two facts that stop a task: an app, an import or a task file disables it, and an operator pauses it.

`state` is `paused` while either holds, so firing needs only that column. These steps need locked tasks.
"""

from datetime import datetime

from sqlalchemy import exists

from app.enums import DisabledReason, TaskState
from app.models import SourceEntry, Task

NOTES: dict[str, str] = {
    DisabledReason.APP: "Disabled in the app.",
    DisabledReason.REJECTED: "Its entry in the app cannot be followed.",
    DisabledReason.RELEASED: "The app's own scheduler has taken over again.",
    DisabledReason.IMPORT: "disabled in the imported schedule",
    DisabledReason.APPLY: "Its task file has state: paused.",
}
"""The note of a disabled task without a pause."""

IS_PAUSED = (Task.state == TaskState.PAUSED) & (Task.disabled_reason.is_(None) | Task.is_also_paused)
"""Selects the tasks that have a pause, whether or not they are disabled."""

IS_ONLY_DISABLED = (Task.state == TaskState.PAUSED) & Task.disabled_reason.is_not(None) & ~Task.is_also_paused

HAS_ENTRY = exists().where(SourceEntry.task_id == Task.id)
"""Selects the tasks that only their app can enable."""


def pause(task: Task, note: str | None, until: datetime | None, maintenance: str | None) -> None:
    task.state = TaskState.PAUSED
    task.note, task.resumes_at, task.maintenance = note, until, maintenance
    task.is_also_paused = task.disabled_reason is not None


def end_pause(task: Task) -> None:
    task.note = task.resumes_at = task.maintenance = task.next_maintenance = None
    task.is_also_paused = False
    if task.disabled_reason:
        task.note = NOTES[task.disabled_reason]
    else:
        task.state = TaskState.ACTIVE


def disable(task: Task, reason: str) -> None:
    has_pause = task.has_pause
    task.state, task.disabled_reason, task.is_also_paused = TaskState.PAUSED, reason, has_pause
    if not has_pause:
        end_pause(task)


def enable(task: Task) -> None:
    """Leave the task paused, because the caller must settle the slots that have passed before it ends the pause."""
    task.disabled_reason, task.is_also_paused = None, False


def complete(task: Task) -> None:
    enable(task)
    end_pause(task)
    task.state = TaskState.COMPLETED
