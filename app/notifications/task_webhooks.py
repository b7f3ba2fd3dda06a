"""The host and the tasks of the webhooks that deliveries went to. A delivery itself has only a hash of the URL."""

from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlsplit
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import json_values
from app.models import Run, Task
from app.notifications import digest
from app.notifications.deliveries import Delivery

MAX_TASKS = 3
"""Maximum number of tasks to name for a delivery."""


class Webhook(NamedTuple):
    """The receiver of a delivery."""

    host: str | None
    """None if the tasks no longer have this webhook. The rest of the URL may be secret."""
    task_names: list[str]


def find(session: Session, deliveries: Sequence[Delivery]) -> dict[UUID, Webhook]:
    """Return the receiver of each delivery to a task's own webhook, by the id of its run."""
    own = [each for each in deliveries if each.webhook not in {None, digest.DEFAULT}]
    if not own:
        return {}
    task_ids = {each.run_id: each.task_ids[:MAX_TASKS] for each in own}
    since = min(each.created_at for each in own)
    tests = select(Run.id, Run.kwargs["notice"]["tested_task"].astext).where(
        Run.id.in_([each.run_id for each in own if not each.task_ids]), Run.scheduled_for >= since
    )
    task_ids |= {run_id: [tested] for run_id, tested in session.execute(tests) if tested}
    wanted = json_values.parse_ids([id_ for ids in task_ids.values() for id_ in ids]).values()
    rows = session.execute(select(Task.id, Task.name, Task.notify).where(Task.id.in_(wanted)))
    tasks = {str(row.id): row for row in rows}
    found = {}
    for delivery in own:
        listed = [tasks[id_] for id_ in task_ids[delivery.run_id] if id_ in tasks]
        urls = [task.notify["webhook"] for task in listed if task.notify and task.notify["webhook"]]
        hosts = {digest.hash_recipients(url): urlsplit(url).hostname for url in urls}
        found[delivery.run_id] = Webhook(hosts.get(str(delivery.webhook)), [task.name for task in listed])
    return found
