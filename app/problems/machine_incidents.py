"""The incidents that are open while a joined machine is absent, or several hosts are connected under its name."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta

from sqlalchemy import exists
from sqlalchemy.orm import Session

from app.enums import IncidentSubject, NodeKind
from app.models import Machine
from app.monitoring import database_outages, duplicate_machines, machines, nodes
from app.problems import incidents, kinds
from app.problems.problem import Problem
from app.tasks.system import canary

MIN_ABSENCE = timedelta(seconds=30)
"""A shorter absence opens no incident, because it may be a restart."""

DUPLICATE_GRACE = timedelta(minutes=1)
"""Time in which a replacement may wait for the old host, and in which a restarted host returns."""

SUBJECTS = (IncidentSubject.MACHINE, IncidentSubject.DUPLICATE_MACHINE)

NEEDS_UPDATE = exists().select_from(Machine) | incidents.is_open(*SUBJECTS)


def update_incidents(session: Session, now: datetime, contact_time: datetime | None) -> int:
    """Record the contacts, and open or close the incidents. Return the number of changed incidents.

    `contact_time` is `now` without the latest outages of PostgreSQL, if the beat knows them.
    """
    judged_at = contact_time if database_outages.recent(session) else now
    canary.delete_unread(session, now, machines.record_contacts(session, now))
    known = incidents.current(session, *SUBJECTS)
    found = list(_find_duplicates(session, now, known))
    for name, contact in machines.contacts(session, now).items():
        if contact.is_present or contact.seen_at is None:
            continue
        problem = kinds.MACHINE_ABSENT.of(name=name, since=f"{contact.seen_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC")
        is_absent = judged_at is not None and judged_at - contact.seen_at >= MIN_ABSENCE
        if problem.name in known or (is_absent and _could_connect(session, now)):
            found.append(problem)
    return incidents.set_current(session, found, *SUBJECTS)


def _could_connect(session: Session, now: datetime) -> bool:
    """Return whether the server has worked for long enough. After its own outage, all machines seem to be absent."""
    beats = nodes.present(session, NodeKind.BEAT, now)
    return any(now - beat.started_at >= MIN_ABSENCE for beat in beats)


def _find_duplicates(session: Session, now: datetime, known: Mapping[str, Problem]) -> Iterator[Problem]:
    duplicates = duplicate_machines.find(session, now)
    for name, hosts in duplicates.items():
        problem = kinds.DUPLICATE_MACHINE.of(name=name, message=f"{duplicate_machines.describe(name, hosts)}.")
        share_jobs = sum(not host.is_waiting for host in hosts) > 1
        if share_jobs or problem.name in known or now - hosts[-1].started_at >= DUPLICATE_GRACE:
            yield problem
    for name in _restarting_machines(session, now) - duplicates.keys() if known else ():
        if lasting := known.get(kinds.DUPLICATE_MACHINE.name.format(name=name)):
            yield lasting


def _restarting_machines(session: Session, now: datetime) -> set[str]:
    """Return the machines whose second host may only be missing because a host or the server has just restarted."""
    since = now - DUPLICATE_GRACE
    contacts = machines.contacts(session, now)
    if all(beat.started_at > since for beat in nodes.present(session, NodeKind.BEAT, now)):
        return set(contacts)
    names = {nodes.host(each.name) for each in nodes.present(session, NodeKind.WORKER, now) if each.started_at > since}
    for name, contact in contacts.items():
        if not contact.is_present and contact.seen_at and contact.seen_at > since:
            names.add(name)
    return names
