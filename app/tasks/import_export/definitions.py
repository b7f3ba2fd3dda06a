"""Save complete definitions by name: those of a file with `import_tasks`, or one with `save`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app import db, errors, models, queries, schedules
from app.enums import TaskState
from app.models import Task
from app.tasks import chains, columns, lifecycle
from app.tasks.checks import arguments, near_misses
from app.tasks.history import versions
from app.tasks.import_export import adoption, imported_states

Fields = Mapping[str, Any]

OWNER = "owner"
"""The label of tasks that are declared elsewhere, with the name of their declaration."""


@dataclass(frozen=True, kw_only=True)
class ChangedTask:
    """The fields of an existing task that an import changes, each with its value before and after."""

    name: str
    fields: dict[str, dict[str, Any]]


@dataclass(frozen=True, kw_only=True)
class ImportResult:
    """The result of an import, by task name."""

    created: list[str]
    updated: list[ChangedTask]
    unchanged: list[str]
    deleted: list[str]
    links: dict[str, dict[str, Any]]
    """The predecessor of each follower that gets a new one."""
    warnings: dict[str, list[str]]


def import_tasks(
    session: Session,
    now: datetime,
    items: Sequence[Fields],
    *,
    owner: str | None = None,
    prune: bool = False,
    dry_run: bool = False,
) -> ImportResult:
    """Create missing tasks and update existing ones, either all or none.

    With an owner, the tasks get its label, and a task of the same name without that label is a Conflict, unless its
    item has `adopt`. `prune` also deletes the owner's tasks that are not in `items`. Without an owner, an item that
    would remove this label is a Conflict. A dry run changes nothing. Raise Invalid or Conflict with the task's index.
    """
    names = [item["name"] for item in items]
    if owner:
        # two imports of one owner at the same time would mix, or delete each other's new tasks
        session.execute(select(func.pg_advisory_xact_lock(func.hashtextextended(f"owner\n{owner}", 0))))
        items = [{**item, "labels": {**item["labels"], OWNER: owner}} for item in items]
    # a task may be deleted between these two queries, so the second one checks its state again
    condition = Task.id.in_(queries.ids_by_name(session, names).values()) & (Task.state != TaskState.DELETED)
    if owner:
        candidates = queries.candidates(session, label=[(OWNER, owner)])
        condition |= models.is_in_use(Task) & Task.labels.contains({OWNER: owner}) & candidates.include()
    locked = session.scalars(select(Task).where(condition).order_by(Task.id).with_for_update()).all()
    existing = {task.name: task for task in locked if task.name in names}
    undeclared = [task for task in locked if prune and task.name not in names]
    if owner:
        _check_owner(session, owner, items, existing)
    else:
        _check_unowned(items, existing)
    new_items = {index: item for index, item in enumerate(items) if item["name"] not in existing}
    old_indexes = [index for index, name in enumerate(names) if name in existing]
    warnings: dict[str, list[str]] = {}
    earlier_skips = {task: task.skips for task in existing.values() if task.skips}
    with db.rolled_back(session) if dry_run else session.begin_nested():
        changes = {
            names[index]: _change(session, now, index, items[index], existing[names[index]]) for index in old_indexes
        }
        lifecycle.delete_all(session, now, undeclared)
        saved = {index: existing[names[index]] for index in old_indexes if changes[names[index]]}
        if new_items:  # last, because it locks the row of the API key until the transaction ends
            created, warnings = imported_states.create(session, now, new_items)
            saved |= created
        for task, skips in earlier_skips.items():
            if lost := near_misses.lost_skips(skips, task, now):
                warnings[str(task.name)] = lost
        unlinked = [task for task in saved.values() if chains.is_follower(task.schedule) and not task.predecessor_id]
        # only now, because a follower may come before its predecessor, or move from a pruned task to a new one
        if problems := chains.link(session, list(saved.values())):
            raise errors.Invalid(errors={"items": {list(saved)[index]: each for index, each in problems.items()}})
        if undeclared:
            chains.require_unfollowed(session, [task.id for task in undeclared])
        links = chains.describe_links(session, unlinked, {saved[index].id for index in new_items})
    return ImportResult(
        links=links,
        warnings=warnings,
        created=[names[index] for index in new_items],
        updated=[
            ChangedTask(name=name, fields=changed_fields) for name, changed_fields in changes.items() if changed_fields
        ],
        unchanged=[name for name, changed_fields in changes.items() if not changed_fields],
        deleted=[task.name or str(task.id) for task in undeclared],
    )


def _check_owner(session: Session, owner: str, items: Sequence[Fields], existing: Mapping[str, Task]) -> None:
    """Raise Conflict if a task lacks the owner's label, unless its item can adopt it."""
    foreign = {name: task for name, task in existing.items() if task.labels.get(OWNER) != owner}
    refusals = adoption.refusals(session, list(foreign.values()), OWNER)
    problems = {}
    for index, item in enumerate(items):
        refusal = refusals.get(item["name"])
        if item["name"] in foreign and not item.get("adopt"):
            advice = refusal or "Take it over with `apply --adopt`, add the label, or use another name."
            problems[index] = {"name": [f"This task exists without the label {OWNER}:{owner}. {advice}"]}
        elif refusal:
            problems[index] = {"name": [refusal]}
    if problems:
        raise errors.Conflict(errors={"items": problems})


def _check_unowned(items: Sequence[Fields], existing: Mapping[str, Task]) -> None:
    """Raise Conflict if an item without an owner would replace a task that has one."""
    problems = {}
    for index, item in enumerate(items):
        task = existing.get(item["name"])
        if task and task.labels.get(OWNER) and OWNER not in item["labels"]:
            label = f"{OWNER}:{task.labels[OWNER]}"
            message = f"This task exists with the label {label}. Add the label to the entry, or use another name."
            problems[index] = {"name": [message]}
    if problems:
        raise errors.Conflict(errors={"items": problems})


def _change(session: Session, now: datetime, index: int, item: Fields, task: Task) -> dict[str, dict[str, Any]]:
    """Replace the definition of a task. Return the changed fields. Errors name the index."""
    if item.get("state") == TaskState.COMPLETED:  # its definition would make the existing task run again
        return {}
    try:
        if item.get("adopt") and not task.labels.get(OWNER):
            return _adopt(session, now, imported_states.definition(item), task)
        keeps_time = OWNER in item["labels"] or task.state == TaskState.COMPLETED
        return _replace(session, now, imported_states.definition(item), task, keeps_time=keeps_time)
    except (errors.Invalid, errors.Conflict) as exc:
        raise type(exc)(exc.message, errors={"items": {index: exc.errors}}) from exc


def _adopt(session: Session, now: datetime, item: Fields, task: Task) -> dict[str, dict[str, Any]]:
    """Replace the definition of a task without an owner. Raise Conflict if a completed task would run again."""
    was_completed = task.state == TaskState.COMPLETED
    changes = _replace(session, now, adoption.with_stored_time(item, task), task)
    if was_completed and task.state != TaskState.COMPLETED:
        raise errors.Conflict(errors={"schedule": [adoption.REPETITION_ERROR]})
    return changes


def save(session: Session, now: datetime, name: str, item: Fields, *, version: int | None = None) -> tuple[Task, bool]:
    """Create the task of this name or replace its definition. Return the task and whether it is new.

    An equal definition changes nothing, even if the task has completed. Raise PreconditionFailed, Invalid, Conflict or
    Forbidden.
    """
    if item["name"] not in {None, name}:
        raise errors.Invalid(errors={"name": ["Must equal the name in the URL. To rename a task, use PATCH."]})
    item = {**item, "name": name}
    # if two requests arrive at once, the second must find the task of the first, even if that task has completed
    session.execute(select(func.pg_advisory_xact_lock(func.hashtextextended(f"task\n{name}", 0))))
    task_id = queries.ids_by_name(session, [name]).get(name)
    if task_id is None:
        if version is not None:
            raise errors.PreconditionFailed
        return lifecycle.create(session, now, item), True
    task = session.scalars(select(Task).where(Task.id == task_id).with_for_update()).one()
    if version not in {None, task.version}:
        raise errors.PreconditionFailed
    if _replace(session, now, item, task):
        chains.link_one(session, task)
    return task, False


def _replace(
    session: Session, now: datetime, item: Fields, task: Task, *, keeps_time: bool = False
) -> dict[str, dict[str, Any]]:
    """Set the fields of a task that differ from a complete definition. Return them with their old and new values.

    With `keeps_time`, `in` counts again only if another field differs, so that an unchanged file causes no second run.
    The caller must call `chains.link`.
    """
    start_fields = {name: value for name, value in task.schedule.items() if name in schedules.START_FIELDS}
    if item["schedule"].get("in") is not None:  # replaces `at`
        start_fields = {}
    if task.predecessor_id and item["schedule"].get("task") == str(task.predecessor_id):
        item = {**item, "schedule": {**item["schedule"], "task": task.schedule["task"]}}
    is_same_kind = item["schedule"].get("type") == task.schedule["type"]
    new_fields = arguments.restore_secrets(item, task) | (
        {"schedule": start_fields | dict(item["schedule"])} if is_same_kind else {}
    )
    before, after = versions.definition(task), versions.definition(columns.build(session, now, new_fields))
    changed = versions.changed_fields(before, after)
    if keeps_time and is_same_kind and changed == ["schedule"] and item["schedule"].get("in") is not None:
        return {}
    if changed and item["schedule"].get("type") == "now" and item["schedule"].get("at") is None:
        # a changed task with this schedule runs once more
        changed, after["schedule"] = [*{*changed, "schedule"}], {"type": "now"}
    if changed:
        # a definition is complete: omitted parts of the schedule take their defaults
        omitted = dict.fromkeys(task.schedule) if is_same_kind else {}
        complete = new_fields | {"schedule": omitted | after["schedule"]}
        if task.state == TaskState.COMPLETED and lifecycle.TIMING_FIELDS.intersection(changed):
            task.run_count = 0  # `max_runs` is a part of the new definition
        # always with `catchup`, because another kind of schedule resets a window that is not given
        lifecycle.change(session, now, task.id, {name: complete[name] for name in {*changed, "catchup"}}, links=False)
    return {name: {"before": before[name], "after": after[name]} for name in changed}
