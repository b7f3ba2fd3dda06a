"""Finds the task that a new entry may have had before: from an import, or until its deletion."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any
from uuid import UUID

from sqlalchemy import func, or_, select
from sqlalchemy.orm import Session

from app import errors, models, schedules
from app.enums import Overlap, TaskState
from app.models import Task
from app.obstacles import task_groups
from app.tasks.import_export import ownership
from app.tasks.pauses import stops
from app.tasks.timing import upcoming
from punctual import schedule_types

Fields = Mapping[str, Any]

_TIMING_PARTS = ("type", "expression", "also", "every", "rule", "at", "timezone")


def find_ended(session: Session, source: str, names: Collection[str]) -> dict[str, UUID]:
    """Return the newest completed or deleted task of a source for each name."""
    query = select(Task.name, Task.id, Task.created_at)
    query = query.where(Task.name.in_(names), Task.labels.contains({ownership.LABEL: source}))
    rows: list[Any] = []
    for state in (TaskState.DELETED, TaskState.COMPLETED):  # each has its own index of names
        rows += session.execute(query.where(Task.state == state)).all()
    return {row.name: row.id for row in sorted(rows, key=lambda row: row.created_at)}


def lock_prefixed(session: Session, items: Sequence[Fields]) -> dict[str, list[Task]]:
    """Return the tasks that an import with a prefix may have created from enabled entries, by key."""
    if not items:
        return {}
    by_name = {item["name"]: item for item in items}
    names_by_length = defaultdict(list)
    for name in by_name:
        names_by_length[len(name)].append(name)
    query = select(Task).where(
        # `ix_tasks_groups` needs these two conditions to skip the tasks of other targets
        Task.queue.in_(task_groups.find_queues(session)),
        ~models.is_system(Task),
        Task.target.in_({item["target"] for item in items}),
        or_(*(func.right(Task.name, length).in_(names) for length, names in names_by_length.items())),
        Task.call_id.is_(None),
        models.is_in_use(Task),
        ~stops.HAS_ENTRY,
    )
    found = defaultdict(list)
    for task in session.scalars(query.order_by(Task.id).with_for_update(of=Task)):
        for length in sorted(names_by_length, reverse=True):  # "daily report" before "report"
            item = by_name.get(task.name[-length:])
            if item and _may_be_import(item, task):
                found[item["key"]].append(task)
                break
    return found


def is_copy(item: Fields, task: Task) -> bool:
    """Return whether a result of `lock_prefixed` has no owner, and differs from its entry only by a prefix."""
    return _has_times(item, task) and _is_free_and_prefixed(item, task)


def looks_imported(item: Fields, task: Task) -> bool:
    """Return whether a task has the target of an entry, and the policy that an import gives all its tasks."""
    return bool(task.target == item["target"] and task.overlap == Overlap.ALLOW)


def is_import(item: Fields, task: Task) -> bool:
    """Return whether the task with an entry's name was imported from it. Its owner then only names that import."""
    return bool(item["task"]) and looks_imported(item, task) and _has_call(item, task) and _has_times(item, task)


def _has_call(item: Fields, task: Task) -> bool:
    call = item["task"]
    return (item["target"], call.get("args", []), call.get("kwargs", {})) == (task.target, task.args, task.kwargs)


def _may_be_import(item: Fields, task: Task) -> bool:
    if not _has_call(item, task):
        return False
    if not schedule_types.of(task.schedule).has_timetable:
        return False
    # the times may have changed since the import
    return _has_times(item, task) or looks_imported(item, task) or _is_free_and_prefixed(item, task)


def _is_free_and_prefixed(item: Fields, task: Task) -> bool:
    prefix = task.name.removesuffix(item["name"])
    return not task.labels.get(ownership.LABEL) and not prefix[-1:].isalnum()


def _has_times(item: Fields, task: Task) -> bool:
    try:
        schedule = schedules.dump(upcoming.parse(item["task"].get("schedule"), task.created_at))
    except errors.Invalid:  # saving the entry reports it
        return False
    return all(schedule.get(part) == task.schedule.get(part) for part in _TIMING_PARTS)
