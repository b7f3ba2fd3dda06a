"""Collects the warnings about saved or resumed tasks: the findings of `app.obstacles.rules`, and then advice."""

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import clock, shards
from app.enums import NodeKind
from app.models import Node, Run, Task
from app.obstacles import inspection
from app.tasks.checks import advice, argument_warnings, jittered_dates, schedule_warnings, target_options
from app.tasks.checks import waits as wait_checks


@dataclass(frozen=True)
class Saved:
    """A task that was just saved, with the warnings about it."""

    task: Task
    warnings: list[str]


@dataclass(frozen=True)
class Started:
    """A run that was just started, with the warnings about its own arguments."""

    run: Run
    warnings: list[str]


def of_run(session: Session, run: Run) -> Started:
    return Started(run, argument_warnings.of_run(session, run))


def of_tasks(session: Session, tasks: Sequence[Task]) -> list[Saved]:
    """Return each task with its warnings."""
    findings = inspection.of_tasks(session, tasks)
    targets = shards.find_targets(session, {task.target for task in tasks})
    now = clock.now()
    date_warnings = jittered_dates.of_tasks(session, tasks, now)
    wait_warnings = wait_checks.warnings(session, tasks, now)
    saved = []
    for task in tasks:
        found = [finding.text for finding in findings[task.id]]
        target = targets.get(task.target)
        found += argument_warnings.of_known_target(task, target)
        found += target_options.warnings(task.target, target_options.read(target), task.timeout, task.max_attempts)
        found += target_options.request_warnings(task)
        found += advice.warnings(task.target, task.args, task.kwargs, task.schedule)
        found += advice.notify_warnings(task.notify, task.schedule)
        found += advice.slow_after_warnings(task.notify, task.timeout, task.max_attempts)
        found += wait_warnings.get(task.id, ())
        found += _report_warnings(session, task)
        found += date_warnings.get(task.id, ())
        is_aware = advice.uses_planned_for(task.target, task.args, task.kwargs)
        found += schedule_warnings.of_task(session, task, now, uses_planned_for=is_aware)
        saved.append(Saved(task, found))
    return saved


def _report_warnings(session: Session, task: Task) -> list[str]:
    """Warn if `notify.runs` relies on the default contacts, and the beats have no default address or channel."""
    notify = task.notify or {}
    if "runs" not in notify or any(notify.get(name) for name in ("webhook", "email", "channels")):
        return []
    of_beats = select(Node.details["audience"]).where(Node.kind == NodeKind.BEAT)
    default = session.scalar(of_beats.order_by(Node.seen_at.desc()).limit(1))
    if not default or default["email"] or default["channels"]:
        return []
    return ["No contact gets the messages of notify.runs. Add one, or set a default address or channel."]
