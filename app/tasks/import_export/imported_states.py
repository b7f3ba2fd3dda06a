"""Create the new tasks of an import, with the states that a complete export has given them."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, redaction, shards
from app.access import actors
from app.dispatch import planning, positions
from app.enums import IN_USE, DisabledReason, Role, TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Task
from app.monitoring import nodes, releases
from app.runs import last_successes
from app.schedules import history, policies
from app.schedules.calendars import working_days
from app.tasks import lifecycle
from app.tasks.calendars import calendars
from app.tasks.checks import arguments
from app.tasks.fields import columns, sent_back
from app.tasks.import_export import outcomes
from app.tasks.pauses import pausing
from app.tasks.timing import chains
from app.tasks.timing.one_time import is_one_time
from punctual import schedule_types
from punctual.errors import by_field, error_lines

Fields = Mapping[str, Any]

FIELDS = ("state", "note", "run_count", "resumes_at", "skips", "origin", "adopt", "disabled", "is_exported")
"""Fields of an imported task that are no part of a definition."""

ENDED_WARNING = "It has no slot left, so it is imported as completed."
OVERDUE_WARNING = "Its time has passed, so it runs at once, even if it has run in the old system since the export."
OUTCOMES_WARNING = "The outcomes of its upstream task are left out, because only an administrator can import them."

_REASONS_BY_NOTE = {
    "Disabled in the app.": DisabledReason.APP,
    "Its entry in the app cannot be followed.": DisabledReason.REJECTED,
    "The app's own scheduler has taken over again.": DisabledReason.RELEASED,
    "disabled in the imported schedule": DisabledReason.IMPORT,
    "Its task file has state: paused.": DisabledReason.APPLY,
}
"""The notes in old exports. They stay as they are if today's notes are reworded."""


class Created(NamedTuple):
    """The new tasks by their index in the import, and the warnings about them by name."""

    tasks: dict[int, Any]
    warnings: dict[str, list[str]]


def definition(item: Fields) -> dict[str, Any]:
    return {name: value for name, value in item.items() if name not in FIELDS}


def create(session: Session, now: datetime, items: Mapping[int, Fields]) -> Created:
    """Create tasks, all or none. The caller must call `chains.link`. Errors name the index."""
    ids = _free_ids(session, items)
    tasks, problems = {}, {}
    for index, item in items.items():
        try:
            outcomes.check(now, item)
            sent_back.check_new(session, item)
            tasks[index] = _new(session, now, item, ids.get(index))
        except errors.Invalid as exc:
            problems[index] = exc.errors
    if problems:
        raise errors.Invalid(errors={"items": problems})
    warnings = _check(session, items)
    for index, task in tasks.items():
        if warning := _timing_warning(now, items[index], task):
            warnings.setdefault(task.name, []).append(warning)
        if outcomes.of_item(items[index]) and not _is_trusted(session, items[index]):
            warnings.setdefault(task.name, []).append(OUTCOMES_WARNING)
    lifecycle.insert_all(session, now, tasks, [task.name for task in tasks.values() if task.state in IN_USE])
    successes = {task.id: items[index].get("origin", {}).get("last_success") for index, task in tasks.items()}
    last_successes.store(session, {task_id: success for task_id, success in successes.items() if success})
    paused = {task.id: items[index] for index, task in tasks.items() if _stays_paused(items[index], task)}
    _pause(session, now, paused)
    if disabled := [task.id for index, task in tasks.items() if items[index].get("disabled")]:
        rows = session.scalars(select(Task).where(Task.id.in_(disabled))).all()
        pausing.disable_all(session, now, rows, DisabledReason.APPLY)
    return Created(tasks, warnings)


def follow_file(session: Session, now: datetime, item: Fields, task: Task) -> dict[str, dict[str, Any]]:
    """Disable or enable an existing task as its item asks. Return the change. May raise Invalid."""
    before = {name: getattr(task, name) for name in ("state", "disabled_reason")}
    if item.get("disabled") and task.disabled_reason is None:
        if problems := nodes.upgrade_errors(session, releases.used_by("task", {"disabled": True})):
            raise errors.Invalid(errors=problems)
        pausing.disable_all(session, now, [task], DisabledReason.APPLY)
    elif item.get("disabled") is False and task.disabled_reason == DisabledReason.APPLY:
        pausing.enable(session, now, task, "now")
    for name, value in before.items():
        if value != getattr(task, name):
            return {name: {"before": value, "after": getattr(task, name)}}
    return {}


def _is_trusted(session: Session, item: Fields) -> bool:
    """Return whether an administrator imports a line of a complete export."""
    actor = actors.current(session)
    return "origin" in item and (actor is None or actor.role.includes(Role.ADMIN))


def _free_ids(session: Session, items: Mapping[int, Fields]) -> dict[int, UUID]:
    """Return the exported ids that the tasks can keep. Their jitter follows from them.

    Other keys must not choose an id, because the followers and runs of a lost task would belong to the new one.
    """
    wanted = {item["origin"]["id"]: index for index, item in items.items() if _is_trusted(session, item)}
    taken = set(session.scalars(select(Task.id).where(Task.id.in_(wanted)))) if wanted else set()
    free = [task_id for task_id in wanted.keys() - taken if shards.of_task(task_id) == shards.current()]
    return {wanted[task_id]: task_id for task_id in free}


def _new(session: Session, now: datetime, item: Fields, task_id: UUID | None) -> Task:
    task = columns.build(session, now, definition(item) | {"id": task_id})
    calendars.attach(session, task)
    positions.note_fired(task, item.get("origin", {}).get("last_run_at"), runs=item.get("run_count", 0))
    is_spent = task.max_runs is not None and task.run_count >= task.max_runs
    if is_spent or item.get("state") == TaskState.COMPLETED:
        task.state = TaskState.COMPLETED
        return task
    _set_next_slot(now, item, task)
    if task.calendar_name and task.last_run_at:
        _remember_past(now, task)
    skips = {}
    for skip in item.get("skips", ()):
        skips[policies.skip_key(_with_own_jitter(now, item, task, skip["slot"]))] = skip["by"]
    positions.set_skips(task, skips)
    return task


def _set_next_slot(now: datetime, item: Fields, task: Task) -> None:
    """Set the next slot. An active task catches up on none, because the old system may have fired them meanwhile."""
    is_paused = item.get("state") == TaskState.PAUSED
    has_no_slot_left = task.last_run_at is not None and "next_run_at" not in item["origin"]
    if is_paused and has_no_slot_left and is_one_time(task.schedule):  # `restore --hold` has paused it after its slot
        return
    try:
        columns.set_next_slot(task, now)
    except errors.Invalid as exc:
        has_no_slot = "schedule" in exc.errors
        if not has_no_slot or not (is_paused or item.get("is_exported") or item.get("disabled")):
            raise
    if not schedule_types.of(task.schedule).has_timetable:
        return
    if slot := item.get("origin", {}).get("next_run_at"):
        is_missed = slot <= now
        if (is_missed and is_paused) or (not is_missed and calendars.moves_slots(task)):
            positions.move_to(task, _with_own_jitter(now, item, task, slot))
    # a complete export keeps a task in use if an edit of its calendar may give it a slot
    if task.next_run_at is None and not is_paused and not ("origin" in item and planning.may_get_slots(task, now)):
        task.state = TaskState.COMPLETED


def _remember_past(now: datetime, task: Task) -> None:
    """Count the slots before the next one as over, so that no edit of the calendar repeats those of the old system."""
    table, position = planning.timetable(task, now), now
    if task.next_run_at and (task.starts_at or now) <= now:
        position = min(table.nominal(task.next_run_at) - planning.MICROSECOND, now + working_days.MAX_MOVE)
    past = replace(table, history=history.EMPTY).history_at(position)
    positions.remember(task, replace(table.history, position=min(now, position), over=past.over))


def _with_own_jitter(now: datetime, item: Fields, task: Task, slot: datetime) -> datetime:
    """Return an exported slot as the new task has it. With another id, it has another jitter."""
    if not task.jitter or task.id == item.get("origin", {}).get("id"):
        return slot
    timetable = planning.timetable(task, now)
    return timetable.next_after(timetable.nominal(slot) - planning.MICROSECOND) or slot


def _check(session: Session, items: Mapping[int, Fields]) -> dict[str, list[str]]:
    """Check the calls of the tasks. Return as warnings those errors that a task may have had in the old system too.

    A task stays when its function or channel is removed, or when the function gets other parameters.
    """
    indexes = list(items)
    found = arguments.find_errors(session, [arguments.fields_to_check(item) for item in items.values()])
    warnings, problems = {}, {}
    for position, problem in found.items():
        item = items[indexes[position]]
        has_mask = any(sentence == redaction.MASKED_MESSAGE for _, sentence in by_field(problem))
        is_wrong = has_mask or problem.keys() & {"limit", "schedule"} or item["target"].startswith(SYSTEM_PREFIX)
        is_too_new = bool(nodes.upgrade_errors(session, releases.used_by("task", item)))
        if is_wrong or is_too_new or not _is_trusted(session, item):
            problems[indexes[position]] = problem
        elif item.get("state") != TaskState.COMPLETED:
            warnings[item["name"]] = error_lines(problem)
    if problems:
        raise errors.Invalid(errors={"items": problems})
    return warnings


def _timing_warning(now: datetime, item: Fields, task: Task) -> str | None:
    if not item.get("is_exported") or item.get("state", TaskState.ACTIVE) != TaskState.ACTIVE:
        return None
    if task.state == TaskState.COMPLETED:
        return ENDED_WARNING
    return OVERDUE_WARNING if task.next_run_at and task.next_run_at <= now else None


def _stays_paused(item: Fields, task: Task) -> bool:
    return item.get("state") == TaskState.PAUSED and task.state != TaskState.COMPLETED


def _pause(session: Session, now: datetime, items: Mapping[UUID, Fields]) -> None:
    """Pause new tasks. No beat sees them as active, because they are not committed yet."""
    if not items:
        return
    pauses: dict[tuple[Any, ...], list[Task]] = {}
    tasks = session.scalars(select(Task).where(Task.id.in_(items))).all()
    origins = {task_id: _with_stops(item) for task_id, item in items.items()}
    for task in tasks:
        item, origin = items[task.id], origins[task.id]
        if origin["has_pause"] or "disabled_reason" not in origin:
            maintenance = origin.get("maintenance") if item.get("note") else None
            pauses.setdefault((item.get("note"), item.get("resumes_at"), maintenance), []).append(task)
    for pause, paused in pauses.items():
        pausing.pause_all(session, now, paused, *pause)
    for task in tasks:
        origin = origins[task.id]
        task.auto_pause_reason = origin.get("auto_pause_reason")
        if "disabled_reason" in origin:
            pausing.disable_all(session, now, [task], origin["disabled_reason"])
    followers = [task for task in tasks if chains.is_follower(task.schedule) and _is_trusted(session, items[task.id])]
    outcomes.record(session, now, {task: items[task.id] for task in followers})


def _with_stops(item: Fields) -> Fields:
    """Return the origin of a paused task. Without `has_pause`, as in old exports, its note shows if it is disabled."""
    origin: Fields = item.get("origin", {})
    reason = _REASONS_BY_NOTE.get(item.get("note", ""))
    if reason is None or "has_pause" in origin or "maintenance" in origin or item.get("resumes_at"):
        return {"has_pause": True, **origin}
    return {**origin, "has_pause": False, "disabled_reason": reason}
