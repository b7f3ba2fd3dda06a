"""Runs with other arguments than their task. Their success does not show that the task works."""

from collections.abc import Collection
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, exists, func, select, text
from sqlalchemy.orm import Bundle, Session, aliased

from app.access import audit_log
from app.enums import IN_USE, OPEN, Reason, RunState
from app.json_values import is_equal
from app.models import IS_REPEAT, Run, Task


def differ(run: Any, task: Any) -> bool:
    """Return whether a run had its own arguments, and the task's next scheduled run will get different ones."""
    if run.args is None or run.target != task.target or task.state not in IN_USE:
        return False
    if task.next_run_at is None and task.predecessor_id is None:  # each run of a manual task may have its own
        return False
    return not is_equal([run.args, run.kwargs], [task.args, task.kwargs])


def are_unsaved(session: Session, run: Run, task: Task) -> bool:
    """Return whether a run has succeeded with other arguments, and the task's arguments have not changed since."""
    if run.state != RunState.SUCCEEDED or not differ(run, task):
        return False
    old_arguments = audit_log.past_arguments(session, task, since=run.fired_at)
    return is_equal(list(old_arguments), [task.args, task.kwargs])


def find_tasks(session: Session, task_ids: Collection[UUID]) -> set[UUID]:
    """Return those of the tasks whose latest success had other arguments. Each must have succeeded recently."""
    if not task_ids:
        return set()
    successes = select(Run.target, Run.args, Run.kwargs).where(Run.task_id == Task.id, Run.state == RunState.SUCCEEDED)
    latest = successes.order_by(Run.scheduled_for.desc()).limit(1).lateral()
    bundle: Bundle[Any] = Bundle("run", *latest.c)
    query = select(Task, bundle).join_from(Task, latest, latest.c.args.is_not(None))
    return {task.id for task, run in session.execute(query.where(Task.id.in_(task_ids))) if differ(run, task)}


def find_repeat(session: Session, run: Run) -> Any:
    """Return the id and the state of the latest retry with other arguments of a run, or None."""
    later = select(Run.id, Run.state).where(Run.task_id == run.task_id, Run.scheduled_for > run.scheduled_for)
    # by the original time, so that the repeat of a repeat counts too
    repeats = later.where(text(IS_REPEAT), Run.planned_for == (run.planned_for or run.scheduled_for))
    return session.execute(repeats.order_by(Run.scheduled_for.desc()).limit(1)).first()


def is_repeated() -> ColumnElement[bool]:
    """Return the condition that a later repeat of a run is done, or still open. Use it within one shard."""
    repeat = aliased(Run)
    return (
        exists()
        .where(repeat.task_id == Run.task_id, repeat.scheduled_for > Run.scheduled_for, text(IS_REPEAT))
        .where(repeat.planned_for == func.coalesce(Run.planned_for, Run.scheduled_for))
        .where(repeat.state.in_(sorted({RunState.SUCCEEDED, *OPEN})) | (repeat.reason == Reason.NOTHING_TO_DO))
        .correlate(Run)
    )
