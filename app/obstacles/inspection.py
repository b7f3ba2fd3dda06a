"""Applies the rules to tasks that are being saved or resumed, without waiting for a beat's survey."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, settings
from app.enums import TaskState
from app.models import Task
from app.monitoring import nodes, offers
from app.monitoring.obstacle import Obstacle
from app.monitoring.offers import Offer
from app.obstacles import files, predecessors, rules
from punctual.text import wording

MAX_SUMMARY = 10
"""Causes that the summary of many tasks names."""


def of_tasks(session: Session, tasks: Sequence[Task]) -> dict[UUID, list[Obstacle]]:
    """Return the obstacles and risks of each task."""
    found = _of_calls(session, tasks)
    for task_id, obstacle in predecessors.of_tasks(session, tasks).items():
        found[task_id].append(obstacle)
    return found


def summarize(session: Session, tasks: Sequence[Task]) -> list[str]:
    """Return a warning for each cause. It ignores upstream tasks, because a later batch may resume them."""
    found = _of_calls(session, tasks)
    names = defaultdict(list)
    for task in tasks:
        for obstacle in found[task.id]:
            names[obstacle].append(task.name)
    lines = []
    for obstacle, affected in names.items():
        subject = wording.listing(affected, 1, " and ")
        lines.append(f"{subject}: {obstacle.text}")
    return lines[:MAX_SUMMARY]


@files.caching()
def _of_calls(session: Session, tasks: Sequence[Task]) -> dict[UUID, list[Obstacle]]:
    found: dict[UUID, list[Obstacle]] = {task.id: [] for task in tasks}
    in_use = [task for task in tasks if task.state in {TaskState.ACTIVE, TaskState.PAUSED}]
    if not in_use:
        return found
    by_queue = _read_offers(session, {task.queue for task in in_use})
    channels = nodes.channels(session) if any(task.notify for task in in_use) else None
    call_ids = _read_call_ids(session, in_use)
    for task in in_use:
        columns = {name: getattr(task, name) for name in rules.Call._fields if name != "call_id"}
        call = rules.Call(**columns, call_id=call_ids.get(task.id))
        found[task.id] = rules.judge(call, by_queue[task.queue], channels)
    return found


def _read_call_ids(session: Session, tasks: Sequence[Task]) -> dict[UUID, str | None]:
    """Read the column in one query, because it is not loaded with a task. Only the tasks of apps have a value."""
    app_queues = settings.load().external_queues
    ids = [task.id for task in tasks if task.queue in app_queues]
    if not ids:
        return {}
    return dict(session.execute(select(Task.id, Task.call_id).where(Task.id.in_(ids))).all())


def _read_offers(session: Session, queues: Collection[str]) -> dict[str, list[Offer]]:
    found = {queue: [offers.FITTING] for queue in queues}
    served = offers.by_queue(session, db.now(session))
    if served.keys() <= settings.load().external_queues:  # an outage of all workers is no mistake in a task
        queues = served.keys() & queues
    for queue in queues:
        if queue not in served:
            found[queue] = []
        elif served[queue]:  # otherwise its workers are starting or draining
            found[queue] = served[queue]
    return found
