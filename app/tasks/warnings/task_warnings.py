"""Collects the warnings about saved or resumed tasks: the losses of a change, the obstacles, and then advice."""

from collections.abc import Container, Mapping, Sequence
from datetime import datetime
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import shards
from app.enums import NodeKind
from app.models import Node, Task
from app.obstacles import inspection
from app.tasks.checks import waits as wait_checks
from app.tasks.warnings import advice, argument_warnings, losses, schedule_warnings

NO_READER = "No contact gets the messages of notify.runs. Add one, or set a default address or channel."


def of_tasks(
    session: Session,
    now: datetime,
    tasks: Sequence[Task],
    *,
    before: Mapping[UUID, losses.Before] | None = None,
    unchanged: Container[str | None] = (),
) -> dict[UUID, list[str]]:
    """Return the warnings of each task. `before` has the earlier values of the tasks that are not new.

    A task with an `unchanged` name gets only the warnings that time, workers, contacts or other tasks can cause.
    """
    findings = inspection.of_tasks(session, tasks)
    targets = shards.find_targets(session, {task.target for task in tasks})
    wait_warnings = wait_checks.warnings(session, tasks)
    without_readers = _find_without_readers(session, tasks)
    warnings = {}
    for task in tasks:
        found = []
        if before and task.id in before:
            found += losses.warnings(session, before[task.id], task, now)
        found += [finding.text for finding in findings[task.id]]
        found += argument_warnings.of_task(task, targets.get(task.target))
        found += advice.time_limit_warnings(task, targets.get(task.target))
        is_changed = task.name not in unchanged
        if is_changed:
            found += advice.request_warnings(task)
            found += advice.warnings(task.target, task.args, task.kwargs)
            found += advice.notify_warnings(task.notify, task.schedule)
            found += advice.slow_after_warnings(task.notify, task.timeout, task.max_attempts)
        found += wait_warnings.get(task.id, ())
        if task.id in without_readers:
            found.append(NO_READER)
        is_aware = advice.uses_planned_for(task.target, task.args, task.kwargs)
        found += schedule_warnings.of_task(session, task, now, uses_planned_for=is_aware, is_changed=is_changed)
        warnings[task.id] = found
    return warnings


def _find_without_readers(session: Session, tasks: Sequence[Task]) -> set[UUID]:
    """Return the ids of the tasks whose messages of `notify.runs` have no contact."""
    found = set()
    for task in tasks:
        notify = task.notify or {}
        if "runs" in notify and not any(notify.get(name) for name in ("webhook", "email", "channels")):
            found.add(task.id)
    # from the beat that was seen last, because web processes need not have its settings
    announced = select(Node.details["audience"]).where(Node.kind == NodeKind.BEAT).order_by(Node.seen_at.desc())
    default = session.scalar(announced.limit(1)) if found else None
    return found if default and not (default["email"] or default["channels"]) else set()
