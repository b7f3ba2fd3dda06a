"""The incident that is open while a joined machine is absent, even if none of its tasks is due."""

from datetime import UTC, datetime, timedelta

from sqlalchemy import exists
from sqlalchemy.orm import Session

from app.enums import NodeKind
from app.messages import MACHINE
from app.models import Machine
from app.monitoring import database_outages, machines, nodes
from app.tasks.system import canary, problem_tasks

MIN_ABSENCE = timedelta(seconds=30)
"""A shorter absence opens no incident, because it may be a restart."""

NEEDS_UPDATE = exists().select_from(Machine) | problem_tasks.MAY_HAVE_INCIDENT


def update_incidents(session: Session, now: datetime, contact_time: datetime | None) -> int:
    """Record the contacts, and open or close the incidents. Return the number of changed incidents.

    `contact_time` is `now` without the latest outages of PostgreSQL, if the beat knows them.
    """
    judged_at = contact_time if database_outages.recent(session) else now
    canary.delete_unread(session, now, machines.record_contacts(session, now))
    noted = problem_tasks.reasons_of(session, MACHINE)
    reasons = {}
    for name, contact in machines.contacts(session, now).items():
        if contact.is_present or contact.seen_at is None:
            continue
        task_name = f"{MACHINE}.{name}"
        is_absent = judged_at is not None and judged_at - contact.seen_at >= MIN_ABSENCE
        if noted.get(task_name) or (is_absent and _could_connect(session, now)):
            since = f"{contact.seen_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
            reasons[task_name] = (
                f"There has been no contact with the machine {name} since {since}. Run `punctual doctor` there."
                f" If it will not return, run `punctual machines remove {name}` on the server."
            )
    description = "Paused while a joined machine is absent."
    return problem_tasks.update_all(session, now, reasons, target=MACHINE, description=description)


def _could_connect(session: Session, now: datetime) -> bool:
    """Return whether the server has worked for long enough. After its own outage, all machines seem to be absent."""
    beats = nodes.present(session, NodeKind.BEAT, now)
    return any(now - beat.started_at >= MIN_ABSENCE for beat in beats)
