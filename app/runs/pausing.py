"""Pause tasks that keep failing, if they have `pause_after_failures`."""

from sqlalchemy import select, text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.enums import IncidentKind, TaskState
from app.messages import RunReference
from app.models import Task
from app.monitoring import incidents
from app.monitoring.incidents import Problem


def pause_if_failing(session: Session, *failed: RunReference) -> None:
    """Pause the task of each failed run if its newest runs have all failed since it was last changed.

    The rows of the tasks are locked first. If two runs fail at the same moment, the second transaction sees both
    failures. The order of the locks prevents a deadlock.
    """
    if not failed:
        return
    by_task = {reference.task: reference for reference in failed}
    locked = select(Task).where(Task.id.in_(by_task)).order_by(Task.id).with_for_update()
    tasks = {task.id: task for task in session.scalars(locked.execution_options(populate_existing=True))}
    problems = []
    for row in db.execute(session, _FIND_FAILING, {"ids": list(tasks)}).all():
        task, reference = tasks[row.id], by_task[row.id]
        count = "run" if task.pause_after_failures == 1 else f"{task.pause_after_failures} runs"
        task.state, task.note = TaskState.PAUSED, f"Paused by Punctual: its last {count} failed."
        task.version += 1
        task.updated_at = row.now
        problems.append(Problem(task_id=task.id, run_id=reference.run, slot=reference.slot, note=task.note))
    incidents.report(session, IncidentKind.PAUSED, problems)


# OFFSET makes PostgreSQL look up each task by its id, instead of reading all active ones.
_FIND_FAILING = text(f"""
    SELECT wanted.id, statement_timestamp() AS now
    FROM unnest(CAST(:ids AS uuid[])) AS wanted (id),
    LATERAL (SELECT state, updated_at, pause_after_failures AS needed FROM tasks WHERE id = wanted.id OFFSET 0) AS task
    WHERE task.state = 'active' AND needed = (
        SELECT count(*) FILTER (WHERE newest.state = 'failed')
        FROM (
            SELECT runs.state FROM runs
            WHERE task_id = wanted.id AND {run_conditions.HAS_OUTCOME} AND finished_at > task.updated_at
            ORDER BY scheduled_for DESC LIMIT coalesce(needed, 0)
        ) AS newest
    )
""")  # noqa: S608 - a constant
