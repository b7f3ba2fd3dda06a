"""Register, change and delete tasks.

Each function takes a session and `now`, and never commits. `fields` are the result of loading `schemas.TaskSchema`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session, make_transient_to_detached
from sqlalchemy.orm.attributes import flag_modified

from app import db, errors, models, shards
from app.access import actors, api_keys, audit_log
from app.dispatch import firing, from_end, outbox, positions, wakeup
from app.enums import IN_USE, OPEN, WAITING, Action, Reason, TaskState
from app.messages import resource_of
from app.models import Run, Task
from app.runs import cancelling, expiry
from app.runs.apps import resends
from app.tasks import locking
from app.tasks.calendars import calendars, retiming
from app.tasks.checks import arguments
from app.tasks.fields import columns, run_masks, sent_back
from app.tasks.history import versions
from app.tasks.pauses import pausing
from app.tasks.timing import chains, upcoming
from app.tasks.timing.one_time import is_one_time
from punctual import schedule_types

Fields = Mapping[str, Any]

TIMING_FIELDS = frozenset({"schedule", "starts_at", "ends_at", "max_runs", "jitter"})
"""The fields that decide when a task is due."""

_NAME_TAKEN = "Another task has this name. Choose a different one."
_EMPTY_TASK = {column.key: None for column in Task.__table__.columns if column.server_default is None}
_INSERT = insert(Task).on_conflict_do_nothing().returning(Task.id)


def create(session: Session, now: datetime, fields: Fields) -> Task:
    """Register a task. Raise Invalid, or Conflict if another task has the name."""
    arguments.check(session, [arguments.fields_to_check(fields)], lambda by_index: by_index[0])
    values = _EMPTY_TASK | vars(columns.new(session, now, fields))
    # the ORM's INSERT would need a savepoint for a taken name, which costs two round trips
    is_inserted = db.execute(session, _INSERT, columns.table_row(values)).first() is not None
    if not is_inserted or shards.find_taken(session, _chosen_names([fields])):
        raise errors.Conflict(_NAME_TAKEN, errors={"name": [_NAME_TAKEN]})
    task = Task(**values)
    make_transient_to_detached(task)
    session.add(task)
    _record_created(session, now, [task])
    chains.link_one(session, task)
    if sent_back.is_paused(fields):
        pausing.pause_all(session, now, [task], None)
    return task


def create_many(session: Session, now: datetime, items: Sequence[Fields]) -> list[Any]:
    """Register all of the tasks or none.

    Return plain objects with the attributes of a task, because ORM rows would take twice as long. Errors name the
    index: `{"items": {3: {"name": […]}}}`.
    """
    problems: dict[int, Any] = {}
    created: list[Any] = []
    for index, fields in enumerate(items):
        try:
            created.append(columns.new(session, now, fields))
        except errors.Invalid as exc:
            problems[index] = exc.errors
    if problems:
        raise errors.Invalid(errors={"items": problems})
    arguments.check(
        session, [arguments.fields_to_check(fields) for fields in items], lambda by_index: {"items": by_index}
    )
    insert_all(session, now, dict(enumerate(created)), _chosen_names(items))
    if problems := chains.link(session, created):
        raise errors.Invalid(errors={"items": problems})
    for index, fields in enumerate(items):
        if sent_back.is_paused(fields):
            created[index] = pausing.pause(session, now, created[index].id, None)
    return created


def insert_all(session: Session, now: datetime, tasks: Mapping[int, Any], names: Sequence[str]) -> None:
    """Insert checked tasks. Raise Conflict by index if a name is taken, or if another shard has one of `names`."""
    _copy_rows(session, tasks)
    if taken := shards.find_taken(session, names):
        conflicts = {index: {"name": [_NAME_TAKEN]} for index, task in tasks.items() if task.name in taken}
        raise errors.Conflict(_NAME_TAKEN, errors={"items": conflicts})
    _record_created(session, now, list(tasks.values()))


def _chosen_names(items: Sequence[Fields]) -> list[str]:
    """Return the names that another task may have. Generated names and those of deferred calls contain an id."""
    return [fields["name"] for fields in items if fields.get("name") and "call" not in fields]


def change(
    session: Session, now: datetime, task_id: UUID, fields: Fields, *, version: int | None = None, links: bool = True
) -> Task:
    """Change the given fields of a task.

    1. Lock the task, and check its target and arguments if they change.
    2. If the change affects when the task is due, record the slots that are due by its old definition.
    3. Set the merged columns, then the next slot. It is after `now` if the schedule changes, otherwise it is the first
       slot that was not fired. A completed task becomes active again.
    4. Link it with its predecessor and followers. Without `links`, the caller must call `chains.link`.

    Raise NotFound, PreconditionFailed, Forbidden, Invalid, or Conflict if another task has the name.
    """
    task = locking.lock(session, task_id, version, changes=fields if links else ())
    fields = sent_back.check_change(fields, task)
    fields = arguments.restore_secrets(fields, task)
    _check_change(session, task, fields)
    fields = {**fields, **actors.imposed_limit(session, fields.get("limit", task.limit))}
    changed = columns.merge(task, fields, now)
    affects_timing = _affects_timing(task, fields, changed)
    if affects_timing:
        _record_due(session, now, task)
    if "predecessor_id" in changed:
        chains.unlink(session, task)
    was_completed = task.state == TaskState.COMPLETED
    keeps_schedule = changed.get("schedule", task.schedule) == task.schedule
    # a one-time task that has fired must not run again. After `restore --hold`, it may be paused instead of completed
    has_fired = was_completed or (task.state == TaskState.PAUSED and task.next_run_at is None)
    has_run_once = has_fired and keeps_schedule and is_one_time(task.schedule)
    must_retime = affects_timing and not has_run_once
    since = _start_of_unfired(session, now, task) if must_retime and keeps_schedule else None
    left = None if keeps_schedule else retiming.leave_schedule(task, now)
    previous_destination, previous_jitter = _destination(task), task.jitter
    passed_on = (task.name, models.timezone_of(task))
    try:
        with (
            audit_log.log_changes(session, now, Action.CHANGE, [task]),
            versions.keep_replaced(session, now, task),
            session.begin_nested(),
        ):
            for column, value in changed.items():
                setattr(task, column, value)
                flag_modified(task, column)  # SQLAlchemy considers {"n": 1} and {"n": true} equal
            from_end.check(task)
            actors.require_visible(session, task)
            calendars.attach(session, task, is_unchanged=keeps_schedule)
            retiming.enter_schedule(task, now, left)
            if must_retime:
                columns.set_next_slot(task, now, since)
                from_end.retime(session, now, [task])
            retiming.follow_jitter(task, now, previous_jitter if keeps_schedule else task.jitter)
            locking.mark_changed(session, task, now)
    except IntegrityError as exc:
        raise _name_taken(exc, {"name": [_NAME_TAKEN]}) from exc
    takes_name = task.state in IN_USE and (was_completed or task.name != passed_on[0])
    if takes_name and shards.find_taken(session, [task.name]):
        raise errors.Conflict(_NAME_TAKEN, errors={"name": [_NAME_TAKEN]})
    _update_open_runs(session, task, fields, previous_destination)
    if was_completed and task.state in IN_USE:
        api_keys.add_tasks(session, task.created_by, 1)
    # a new call could send the predecessor's result elsewhere, so it also requires the right to read that task
    if links and fields.keys() & {*TIMING_FIELDS, *columns.CALL_COLUMNS, "queue", "message_headers", "sent_by"}:
        chains.link_one(session, task)
    if (task.name, models.timezone_of(task)) != passed_on:
        chains.pass_on(session, task)
    return task


def _affects_timing(task: Task, fields: Fields, changed: Fields) -> bool:
    names = fields.keys() & TIMING_FIELDS
    if sent_back.has_state(fields):  # a task that was read has all these fields, even if no slot is left
        return any(changed[name] != getattr(task, name) for name in names)
    return bool(names)


def _check_change(session: Session, task: Task, fields: Fields) -> None:
    if fields.keys() & arguments.DEFAULTS.keys():
        run_masks.check_task(session, fields, task)
        arguments.check(session, [arguments.fields_to_check(fields, task)], lambda by_index: by_index[0])
    else:
        arguments.check_settings(session, fields, task)
        if not schedule_types.of({**task.schedule, **fields.get("schedule", {})}).is_on_demand:
            arguments.require_complete(session, task, "Give args or kwargs together with the schedule.")


def _destination(task: Task) -> tuple[str, ...]:
    return task.target, task.queue, resource_of(task.target, task.args, task.kwargs)


def _update_open_runs(session: Session, task: Task, fields: Fields, previous_destination: tuple[str, ...]) -> None:
    has_moved = _destination(task) != previous_destination
    if has_moved or fields.keys() & {"limit", "priority", "expires"}:
        states = OPEN if "expires" in fields else WAITING
        db.lock_rows(session, Run, Run.task_id == task.id, Run.finished_at.is_(None), Run.state.in_(states))
    if fields.keys() & {"limit", "priority"}:
        outbox.update_waiting(session, task)
    if "expires" in fields:
        expiry.update_deadlines(session, task)
    if has_moved:
        outbox.send_again(session, task)


def _start_of_unfired(session: Session, now: datetime, task: Task) -> datetime:
    retiming.retime_locked(session, now, task)
    return upcoming.start_of_unfired(task, now)


def _record_due(session: Session, now: datetime, task: Task) -> None:
    """Record the slots that are due by the old definition. `publish_pending` sends their runs."""
    fired = firing.record_due(session, now, [task.id])
    if fired.slow:
        raise errors.Conflict("The slots that this task missed are still being computed. Try again in a few seconds.")
    resends.mark_never_sent(session, [(run.id, run.slot) for run in fired.runs])
    session.refresh(task)


def delete(session: Session, now: datetime, task_id: UUID, *, version: int | None = None) -> Task:
    """Delete a task and cancel its waiting runs. Past runs are kept.

    Raise NotFound, PreconditionFailed, Forbidden, or Conflict if it has followers.
    """
    task = locking.lock(session, task_id, version)
    delete_all(session, now, [task])
    chains.require_unfollowed(session, [task.id])
    return task


def delete_all(session: Session, now: datetime, locked: Sequence[Task]) -> None:
    """Delete tasks that this transaction has locked. For tasks of users, call `chains.require_unfollowed` next."""
    in_use = Counter(task.created_by for task in locked if task.created_by and task.state in IN_USE)
    with audit_log.log_changes(session, now, Action.DELETE, locked):
        for task in locked:
            task.state = TaskState.DELETED
            task.resumes_at = None
            positions.move_to(task, None)
            locking.mark_changed(session, task, now)
    cancelling.cancel_waiting(session, now, [task.id for task in locked], Reason.TASK_DELETED)
    api_keys.subtract_tasks(session, in_use)


def _copy_rows(session: Session, tasks: Mapping[int, Any]) -> None:
    """Insert tasks. Raise Conflict that lists the taken names."""
    try:
        with session.begin_nested():
            db.copy_rows(session, Task.__table__, [columns.table_row(vars(task)) for task in tasks.values()])
    except IntegrityError as exc:
        names = [task.name for task in tasks.values()]
        taken = select(Task.name).where(Task.name.in_(names), models.is_in_use(Task))
        # without the ORM, which hides tasks outside the key's restriction
        existing = set(db.execute(session, taken, {}).scalars())
        conflicts = {
            index: {"name": [_NAME_TAKEN]}
            for position, (index, task) in enumerate(tasks.items())
            if task.name in existing or task.name in names[:position]
        }
        raise _name_taken(exc, {"items": conflicts} if conflicts else {"name": [_NAME_TAKEN]}) from exc


def _record_created(session: Session, now: datetime, created: Sequence[Any]) -> None:
    """Log and count new tasks, and wake their beats. Raise Forbidden if the key has reached its task limit."""
    audit_log.record_created(session, now, Task, created)
    for number in {task.bucket for task in created}:
        wakeup.send(session, number)
    api_keys.add_tasks(session, created[0].created_by, sum(task.state in IN_USE for task in created))


def _name_taken(exc: IntegrityError, field_errors: errors.FieldErrors) -> Exception:
    constraint = getattr(getattr(exc.orig, "diag", None), "constraint_name", None)
    return errors.Conflict(_NAME_TAKEN, errors=field_errors) if constraint == "uq_tasks_name" else exc
