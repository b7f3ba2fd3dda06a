"""Bring back a deleted task, or an earlier definition of a task.

Both pass the checks of an ordinary change, so clients restore only tasks that they could create. Neither starts a
run for a time that has passed.
"""

from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import Text, Uuid, case, cast, literal_column, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from app import errors, queries, schemas, shards
from app.access import actors, api_keys, audit_log
from app.dispatch import planning, positions
from app.enums import IN_USE, Action, Subject, TaskState
from app.models import AuditEntry, Task, TaskVersion
from app.monitoring import restored_tasks
from app.runs import streaks
from app.tasks import lifecycle, locking
from app.tasks.calendars import retiming
from app.tasks.checks import arguments
from app.tasks.fields import columns, queues
from app.tasks.history import versions
from app.tasks.pauses import stops
from app.tasks.timing import chains, upcoming
from app.tasks.timing.one_time import is_one_time
from punctual import schedule_types

MISSED_NOTE = "Its time passed while it was deleted. Resume it to run it now."

NAME_TAKEN = "Another task now has the name {!r}. Rename or delete that task first."


class Deletion(NamedTuple):
    """A deleted task, and the name of the actor who deleted it."""

    task: Task
    by: str


def restore(session: Session, now: datetime, task: Task, version: int | None) -> None:
    """Bring back a locked task if it is deleted, and then give it the definition of `version`, if one is given.

    Raise Forbidden, Invalid, or Conflict if the name is taken or there is nothing to restore.
    """
    earlier = None if version is None else _find(session, task, version)
    if task.state == TaskState.DELETED:
        _undelete(session, now, task)
    elif earlier is None:
        raise errors.Conflict("This task is not deleted. To undo a change, give the version to restore.")
    if earlier is not None:
        _change_to(session, now, task, earlier)


def reopen(session: Session, now: datetime, task: Task, name: str) -> None:
    """Enable a locked task that has ended or was deleted, with its earlier pause. The caller must give it a slot.

    Raise Conflict if the name is taken, or Forbidden if the key has reached its task limit.
    """
    ended_as, ended_at = task.state, task.updated_at
    before = audit_log.before_deletion(session, task) if ended_as == TaskState.DELETED else {}
    actor = actors.current(session)
    try:
        with audit_log.log_changes(session, now, Action.RESTORE, [task]), session.begin_nested():
            retiming.retime_locked(session, now, task)
            positions.move_to(task, None)
            task.name = name
            _reopen_state(now, task, before)
            if actor and actor.key and ended_as not in IN_USE:
                task.created_by = actor.key
            locking.mark_changed(session, task, now)
    except IntegrityError as exc:
        raise errors.Conflict(NAME_TAKEN.format(name)) from exc
    if shards.find_taken(session, [name]):
        raise errors.Conflict(NAME_TAKEN.format(name))
    if ended_as not in IN_USE:
        api_keys.add_tasks(session, task.created_by, 1)
    if ended_as == TaskState.DELETED:
        streaks.hold_or_release(session, *restored_tasks.reopen_incidents(session, task.id, ended_at))


def _reopen_state(now: datetime, task: Task, before: dict[str, Any]) -> None:
    if task.state == TaskState.DELETED:
        # if the entry of the audit log has expired, only a note shows the pause
        task.state = before.get("state", TaskState.PAUSED if task.note else TaskState.ACTIVE)
    if before.get("resumes_at"):
        task.resumes_at = datetime.fromisoformat(before["resumes_at"])
    keeps_pause = task.has_pause and (task.resumes_at is None or task.resumes_at > now)
    stops.enable(task)
    if not keeps_pause:
        stops.end_pause(task)


def last_deleted(session: Session, search: str, limit: int) -> list[Deletion]:
    """Return the tasks that clients have deleted last, and whose name or description contains `search`.

    The audit log distinguishes them from the many completed tasks that the retention job deletes.
    """
    # a literal, because PostgreSQL cannot use `ix_audit_deletions` with a parameter
    is_deletion = AuditEntry.action == literal_column(f"'{Action.DELETE}'", Text)
    task_id = case((AuditEntry.subject == Subject.TASK, cast(AuditEntry.subject_id, Uuid)))
    query = (
        select(Task, AuditEntry.actor_name)
        .join_from(AuditEntry, Task, Task.id == task_id)
        .where(is_deletion, Task.state == TaskState.DELETED, Task.updated_at == AuditEntry.at)
        .where(Task.call.is_(None), queries.task_filter(q=search))
    )
    newest_first = query.order_by(queries.audit_order().column.desc())
    return [Deletion(*row) for row in session.execute(newest_first.limit(limit))]


def _find(session: Session, task: Task, number: int) -> TaskVersion:
    kept = {each.version: each for each in versions.of_task(session, task.id)}
    if number in kept:
        return kept[number]
    advice = f"Choose one of {', '.join(map(str, kept))}." if kept else "This task has none."
    raise errors.Invalid(errors={"version": [f"There is no earlier version {number}. {advice}"]})


def _change_to(session: Session, now: datetime, task: Task, earlier: TaskVersion) -> None:
    present = versions.definition(task)
    # a version of an earlier release lacks the fields that were added since
    wanted = present | earlier.definition | {"schedule": _schedule_of(session, task, earlier)}
    changed = versions.changed_fields(columns.with_short_notify(present), columns.with_short_notify(wanted))
    if not changed:
        return
    fields = schemas.load(versions.SCHEMA, wanted)
    if would_run_at_once(task, earlier, now):
        problem = "The time of this version has passed, so it would run at once. Change the task instead."
        raise errors.Invalid(errors={"version": [problem]})
    if wanted["schedule"]["type"] == task.schedule["type"]:
        fields["schedule"] = dict.fromkeys(task.schedule) | fields["schedule"]  # otherwise a change keeps omitted parts
    # always with `catchup`, because another kind of schedule resets a window that is not given
    lifecycle.change(session, now, task.id, {name: fields[name] for name in {*changed, "catchup"}})


def _schedule_of(session: Session, task: Task, earlier: TaskVersion) -> dict[str, Any]:
    """Return the schedule of a version. A follower returns to its predecessor, even if another task has its name."""
    schedule: dict[str, Any] = earlier.definition["schedule"]
    if earlier.predecessor_id is None:
        return schedule
    if earlier.predecessor_id == task.predecessor_id:
        return schedule | {"task": task.schedule["task"]}
    with shards.beside(session, shards.of_task(earlier.predecessor_id)) as its_shard:
        query = select(Task.name).where(Task.id == earlier.predecessor_id, Task.state.in_(IN_USE))
        name = its_shard.scalar(query)
    is_ambiguous = name in {None, task.schedule.get("task")}
    return schedule | {"task": str(earlier.predecessor_id) if is_ambiguous else name}


def would_run_at_once(task: Task, earlier: TaskVersion, now: datetime) -> bool:
    """Return whether a version cannot be restored, because it would move the task to a time that has passed."""
    schedule = earlier.definition["schedule"]
    return schedule != task.schedule and is_one_time(schedule) and datetime.fromisoformat(schedule["at"]) <= now


def is_revoked(task: Task) -> bool:
    """Return whether a deleted task cannot be restored, because its app has revoked the call."""
    return task.call is not None and task.call_id is None


def _undelete(session: Session, now: datetime, task: Task) -> None:
    _check(session, task)
    before = audit_log.before_deletion(session, task)
    actor = actors.current(session)
    deleted_at = task.updated_at
    try:
        with audit_log.log_changes(session, now, Action.RESTORE, [task]), session.begin_nested():
            task.limit = actors.imposed_limit(session, task.limit).get("limit", task.limit)
            task.queue = queues.choose(session, task.target, task.queue, is_given=False)
            actors.require_visible(session, task)
            retiming.retime_locked(session, now, task)
            _set_state(now, task, before)
            if actor and actor.key:  # otherwise a key could exceed its `max_tasks` with the tasks of others
                task.created_by = actor.key
            locking.mark_changed(session, task, now)
    except IntegrityError as exc:
        raise errors.Conflict(NAME_TAKEN.format(task.name)) from exc
    if task.state in IN_USE:
        if shards.find_taken(session, [task.name]):
            raise errors.Conflict(NAME_TAKEN.format(task.name))
        chains.link_one(session, task)
        api_keys.add_tasks(session, task.created_by, 1)
    streaks.hold_or_release(session, *restored_tasks.reopen_incidents(session, task.id, deleted_at))


def _check(session: Session, task: Task) -> None:
    if is_revoked(task):
        raise errors.Conflict("This call has ended, because its app revoked it. Send the call again.")
    arguments.check(
        session, [arguments.fields_to_check({"schedule": task.schedule}, task)], lambda by_index: by_index[0]
    )


def _set_state(now: datetime, task: Task, before: dict[str, Any]) -> None:
    """Give a deleted task its earlier state and its next slot. If that state is unknown, pause the task."""
    state = TaskState(before.get("state", TaskState.PAUSED))
    has_ended = task.max_runs is not None and task.run_count >= task.max_runs
    slot = None
    if chains.is_follower(task.schedule):
        has_ended |= task.ends_at is not None and task.ends_at <= now
    elif schedule_types.of(task.schedule).has_timetable:
        slot = _next_slot(task, now)
        has_ended |= slot is None and not planning.may_get_slots(task, now)
    if has_ended or state == TaskState.COMPLETED:
        stops.complete(task)
        positions.move_to(task, None)
        return
    task.state = state
    positions.move_to(task, slot)
    if slot is not None and slot <= now and task.disabled_reason is None:
        task.state, task.note = TaskState.PAUSED, task.note or MISSED_NOTE
        task.maintenance = None  # its end would start the run
    elif before.get("resumes_at"):
        task.resumes_at = datetime.fromisoformat(before["resumes_at"])


def _next_slot(task: Task, now: datetime) -> datetime | None:
    """Return the next slot after now. For a one-time task, return its slot unless that was fired."""
    timetable = planning.timetable(task, now)
    if is_one_time(task.schedule):
        slot = timetable.next_after(upcoming.BEFORE_ALL_SLOTS)
        return None if slot == task.last_run_at else slot
    for slot in timetable.upcoming(now):
        # a slot after `now` may have been fired with a shorter jitter, or while this transaction waited for its lock
        if task.last_run_at is None or timetable.nominal(slot) > task.last_run_at:
            return slot
    return None
