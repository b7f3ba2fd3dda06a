"""The incidents about contacts whose notifications do not arrive. The first shard has them for all shards."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from sqlalchemy import ARRAY, Uuid, any_, cast, select
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.enums import IncidentSubject, TaskState
from app.models import Task
from app.notifications import deliveries, digest
from app.notifications.deliveries import Delivery
from app.shards import availability
from app.tasks.system import problem_incidents, problems
from app.tasks.system.problem import Problem
from punctual.text import wording

MIN_DURATION = timedelta(minutes=1)
"""Time for which a final failure counts in any case, so that the next delivery cannot hide a lost alert."""

RECENT = timedelta(minutes=5)
"""A problem that ends without a delivery within this time has only expired, or its contact was removed."""

MAX_NAMED_TASKS = 3


def update_incidents() -> int:
    """Open, update and close the incidents. Return the number of changes."""
    if shards.current() != shards.FIRST:
        return 0
    with db.transaction() as session:
        now, known = db.now(session), problem_incidents.current(session, IncidentSubject.CONTACT)
    failures = availability.attempt_each(lambda _: db.run_in_transaction(partial(deliveries.failing, now=now)))
    failing = [delivery for of_shard in failures.values() for delivery in of_shard]
    if not (failing or known):
        return 0
    facts = availability.attempt_each(lambda _: db.run_in_transaction(partial(_read, now=now, failing=failing)))
    tasks: dict[str, Any] = {}
    arrived_at: dict[str, datetime] = {}
    for own_tasks, arrivals in facts.values():
        tasks |= {str(task.id): task for task in own_tasks}
        arrived_at |= {name: max(at, arrived_at.get(name, at)) for name, at in arrivals.items()}
    lost = defaultdict(list)
    for delivery in failing:
        name, failed_at = _name(delivery), delivery.finished_at
        is_repaired = failed_at and failed_at < arrived_at.get(name, failed_at)
        if (failed_at and failed_at > now - MIN_DURATION) or (not is_repaired and _is_in_use(delivery, tasks)):
            lost[name].append(delivery)
    found = {name: _describe(of_contact, tasks) for name, of_contact in lost.items()}
    if min(len(failures), len(facts)) < shards.count():  # a failure may last in the unavailable shard
        found = known | found
    expired = known.keys() - {name for name, at in arrived_at.items() if at > now - RECENT}
    with db.transaction() as session:
        return problem_incidents.set_current(session, found.values(), IncidentSubject.CONTACT, expired=expired)


def _read(session: Session, now: datetime, failing: Collection[Delivery]) -> tuple[Sequence[Any], dict[str, datetime]]:
    """Return the tasks that these deliveries list, and when each contact last received a notification."""
    ids = cast(list({id_ for delivery in failing for id_ in delivery.task_ids}), ARRAY(Uuid(as_uuid=False)))
    tasks = select(Task.id, Task.name, Task.notify).where(Task.id == any_(ids), Task.state != TaskState.DELETED)
    since = min([now - RECENT, *(delivery.finished_at or now for delivery in failing)])
    arrivals = {_name(each): each.finished_at or now for each in deliveries.delivered(session, now, since)}
    return session.execute(tasks).all(), arrivals


def _name(delivery: Delivery) -> str:
    return digest.contact_name(webhook=delivery.webhook, email=delivery.email, channel=delivery.channel)


def _is_in_use(delivery: Delivery, tasks: Mapping[str, Any]) -> bool:
    """Return whether the contact is still a default one, or that of a listed task."""
    notify_fields = [None, *(tasks[id_].notify for id_ in delivery.task_ids if id_ in tasks)]
    audiences = [digest.own_audience(notify, settings.load()) for notify in notify_fields]
    return any(each != each.without(_name(delivery)) for each in audiences)


def _describe(lost: Sequence[Delivery], tasks: Mapping[str, Any]) -> Problem:
    names = dict.fromkeys(tasks[id_].name for delivery in lost for id_ in delivery.task_ids if id_ in tasks)
    about = f" about {wording.listing(list(names), MAX_NAMED_TASKS)}" if names else ""
    error = (lost[0].error or "").removesuffix(".")
    return problems.CONTACT_FAILING.of(name=_name(lost[0]), contact=lost[0].contact, about=about, error=error)
