"""The incidents about contacts whose notifications do not arrive. The first shard has them for all shards."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from sqlalchemy import ARRAY, Uuid, any_, cast, func, select
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.enums import IncidentSubject, TaskState
from app.models import Incident, Task
from app.notifications import deliveries, digest
from app.notifications.deliveries import Delivery
from app.problems import incidents, kinds
from app.problems.problem import Problem
from app.shards import availability
from punctual.text import wording

MIN_DURATION = timedelta(minutes=1)
"""Time for which a final failure counts despite a later delivery, so that no lost alert stays hidden."""

RECENT = timedelta(hours=1)
"""An older failure only keeps its incident open, so that no earlier deliveries need to be read."""

MAX_NAMED_TASKS = 3


def update_incidents() -> int:
    """Open, update and close the incidents. Return the number of changes."""
    if shards.current() != shards.FIRST:
        return 0
    with db.transaction() as session:
        now, known = db.now(session), incidents.current(session, IncidentSubject.CONTACT)
    failures = availability.attempt_each(lambda _: db.run_in_transaction(partial(deliveries.failing, now=now)))
    failing = [each for of_shard in failures.values() for each in of_shard]
    failing = [each for each in failing if _name(each) in known or (each.finished_at or now) > now - RECENT]
    if not (failing or known):
        return 0
    facts = availability.attempt_each(lambda _: db.run_in_transaction(partial(_read, now=now, failing=failing)))
    is_complete = len(failures) == len(facts) == shards.count()  # otherwise a failure or its repair may be missing
    tasks = {str(task.id): task for own_tasks, _ in facts.values() for task in own_tasks}
    arrivals = sorted((each.finished_at, _name(each)) for _, delivered in facts.values() for each in delivered)
    arrived_at = {name: at for at, name in arrivals if at}
    lost, unrepaired = defaultdict(list), set()
    for delivery in failing:
        name, failed_at = _name(delivery), delivery.finished_at or now
        is_new = delivery.finished_at and failed_at > now - MIN_DURATION
        lasts = failed_at >= arrived_at.get(name, failed_at)
        if lasts:
            unrepaired.add(name)
        if (is_new or (is_complete and lasts)) and _is_in_use(delivery, tasks):
            lost[name].append(delivery)
    found = {} if is_complete else dict(known)
    for name, of_contact in lost.items():
        if problem := _describe(of_contact, tasks) or known.get(name):
            found[name] = problem
    expired = unrepaired | (known.keys() - arrived_at.keys())
    with db.transaction() as session:
        return incidents.set_current(session, found.values(), IncidentSubject.CONTACT, expired=expired)


def _read(session: Session, now: datetime, failing: Collection[Delivery]) -> tuple[Sequence[Any], list[Delivery]]:
    """Return the listed tasks with the kinds of their open incidents, and the recent arrivals."""
    ids = cast(list({id_ for delivery in failing for id_ in delivery.task_ids}), ARRAY(Uuid(as_uuid=False)))
    kinds = select(func.string_agg(Incident.kind.distinct(), ", ")).where(
        Incident.task_id == Task.id, Incident.closed_at.is_(None)
    )
    tasks = select(Task.id, Task.notify, Task.name, kinds.scalar_subquery().label("kinds"))
    tasks = tasks.where(Task.id == any_(ids), Task.state != TaskState.DELETED)
    return session.execute(tasks).all(), deliveries.delivered(session, now, now - RECENT)


def _name(delivery: Delivery) -> str:
    return digest.contact_name(webhook=delivery.webhook, email=delivery.email, channel=delivery.channel)


def _is_in_use(delivery: Delivery, tasks: Mapping[str, Any]) -> bool:
    """Return whether the contact is still a default one, or that of a listed task."""
    notify_fields = [None, *(tasks[id_].notify for id_ in delivery.task_ids if id_ in tasks)]
    audiences = [digest.own_audience(notify, settings.load()) for notify in notify_fields]
    return any(each != each.without(_name(delivery)) for each in audiences)


def _describe(lost: Sequence[Delivery], tasks: Mapping[str, Any]) -> Problem | None:
    """Return None while the next attempt of each delivery is under way, because it has no error then."""
    error = next((each.error.removesuffix(".") for each in lost if each.error), None)
    if error is None:
        return None
    listed = {tasks[id_].name: tasks[id_].kinds for delivery in lost for id_ in delivery.task_ids if id_ in tasks}
    names = [f"{name} ({kinds})" if kinds else name for name, kinds in sorted(listed.items())]
    about = f" about {wording.listing(names, MAX_NAMED_TASKS)}" if names else ""
    return kinds.CONTACT_FAILING.of(name=_name(lost[0]), contact=lost[0].contact, about=about, error=error)
