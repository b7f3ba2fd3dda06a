"""Keeps the slots of a connected app's tasks while returning workers read the app's reports.

An open run may have ended long ago, so it is no reason for `overlap: skip` yet. The slot is held instead, and starts
once that end is recorded. While no worker can read reports, slots are skipped as usual, because they would pile up.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial
from uuid import UUID

from sqlalchemy import func, select, update
from sqlalchemy.orm import Session, aliased

from app import db, settings
from app.db import run_conditions
from app.enums import Catchup, NodeKind, Overlap, Reason, RunState, Trigger, Wait
from app.models import Node, Run, TaskLike
from app.monitoring import broker_outages, nodes
from app.runs.attempts import external
from app.schedules import policies
from app.telemetry import metrics
from punctual import schedule_types

RECOVERY_TIME = timedelta(seconds=30)
"""Time after the start of the workers, or after they have read a delayed heartbeat, in which slots may be held."""

MAX_HELD = 20
"""Number of held runs of a task from which its slots are skipped again, because its runs may really be slow."""


def find_keeping(session: Session, now: datetime, open_tasks: Sequence[TaskLike]) -> set[UUID]:
    """Return those of these tasks with open runs that keep a due slot, despite `overlap: skip`.

    Also skip their held slots that have turned out to overlap.
    """
    external_queues = settings.load().external_queues
    tasks = [task for task in open_tasks if task.overlap == Overlap.SKIP and task.queue in external_queues]
    if not tasks:
        return set()
    is_read = _find_recovering_queues(session, now)
    tasks = [task for task in tasks if task.queue in is_read]
    if not tasks or broker_outages.find(session, now).silences_apps:
        return set()
    _skip_overlapping(session, now, [task for task in tasks if is_read[task.queue]])
    lines = _find_lines(session, tasks)
    keeping = set()
    for task in tasks:
        count, is_stuck = lines.get(task.id, (0, False))
        # a held run has started late because of the reports, so it must not displace the next slot either
        is_catching_up = count > 0 and not is_stuck
        if count < MAX_HELD and (is_catching_up or not is_read[task.queue]):
            keeping.add(task.id)
    return keeping


def _skip_overlapping(session: Session, now: datetime, tasks: Sequence[TaskLike]) -> None:
    """Skip the held slots at which an earlier run was really running. The recent reports of these tasks were read."""
    # the others hold slots for their own reasons
    with_own_slots = [task for task in tasks if not schedule_types.of(task.schedule).has_upstream]
    task_ids = [task.id for task in with_own_slots if task.catchup_policy != Catchup.ALL]
    if not task_ids:
        return
    earlier = aliased(Run)
    is_running = (earlier.state == RunState.RUNNING) & (earlier.attempt_started_at < Run.fired_at)
    # This races with `publish_held`. The UPDATE checks the locked row again, so a run that was sent meanwhile stays.
    statement = update(Run).where(
        Run.task_id.in_(task_ids),
        run_conditions.waits_for(Wait.RUN),
        Run.trigger == Trigger.SCHEDULE,
        ~Run.is_manual_retry,
        Run.fired_at - Run.scheduled_for <= policies.START_TOLERANCE,  # not a slot of a pause
        Run.fired_at <= now - external.MAX_REPORT_DELAY,
        run_conditions.open_runs(earlier, Run.task_id, is_running).exists(),
    )
    statement = statement.values(state=RunState.SKIPPED, reason=Reason.OVERLAP, waits_for=None, finished_at=now)
    skipped = db.execute(session, statement, {}).rowcount
    db.after_commit(session, partial(metrics.count_runs, RunState.SKIPPED, Reason.OVERLAP, skipped))


def _find_lines(session: Session, tasks: Sequence[TaskLike]) -> dict[UUID, tuple[int, bool]]:
    """Return the number of held runs by task, and whether the run that was open before all of them still is."""
    is_held = run_conditions.waits_for(Wait.RUN)
    held_since = func.min(Run.fired_at).filter(is_held)
    sent_at = func.min(Run.published_at).filter(is_held.is_not(True))
    query = select(Run.task_id, func.count().filter(is_held), sent_at < held_since).group_by(Run.task_id)
    query = query.where(Run.task_id.in_(task.id for task in tasks), Run.finished_at.is_(None))
    rows = session.execute(query.where(run_conditions.can_overlap(Run)))
    return {task_id: (count, bool(is_stuck)) for task_id, count, is_stuck in rows}


def _find_recovering_queues(session: Session, now: datetime) -> dict[str, bool]:
    """Return the queues whose reports have lately been delayed, and whether their recent ones were read."""
    workers = nodes.present(session, NodeKind.WORKER, now)
    if not workers:
        return {}
    returned_at = workers[0].started_at
    recovery_since = now - RECOVERY_TIME
    recovering = set(nodes.connected_apps(session)) if returned_at > recovery_since else set()
    recent_since = max(returned_at, now - external.MAX_REPORT_DELAY)
    read = set()
    for details in session.scalars(select(Node.details).where(Node.kind == NodeKind.APP)):
        if details.get("delayed_at", 0) > recovery_since.timestamp():
            recovering.update(details["queues"])
        if details.get("reported_at", 0) >= recent_since.timestamp():
            read.update(details["queues"])
    return {queue: queue in read for queue in recovering}
