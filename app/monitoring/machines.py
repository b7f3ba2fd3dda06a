"""The machines that have joined `punctual server`, and their last contact.

`deploy.server.joining.logins` adds the rows, and marks removed ones. The beats write everything else.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import delete, func, select
from sqlalchemy.orm import Session

from app import db
from app.enums import NodeKind
from app.models import Machine, Node, VanishedNode
from app.monitoring import nodes

READERS = """(
    SELECT name, seen_at, queue
    FROM machines,
        jsonb_array_elements_text(CASE WHEN seen_at IS NULL THEN jsonb_build_array(name) ELSE queues END) AS queue
    WHERE NOT is_removed
) AS readers"""
"""The SQL for a table of machines and their queues. Until it connects, a machine counts for the queue of its name."""


class Contact(NamedTuple):
    """The last announcement of a machine's workers. A machine that has never connected has no time and no release."""

    seen_at: datetime | None
    release: str | None
    queues: list[str]
    is_present: bool


def last_contact(machine: Machine, live_workers: Sequence[Node]) -> Contact:
    """Return the state of a machine. `live_workers` are those of all machines, oldest first."""
    workers = [worker for worker in live_workers if nodes.host(worker.name) == machine.name]
    if not workers:
        return Contact(machine.seen_at, machine.release, machine.queues, is_present=False)
    queues = {queue for worker in workers for queue in worker.details["queues"]}
    release = ".".join(map(str, workers[-1].details["release"]))
    return Contact(max(worker.seen_at for worker in workers), release, sorted(queues), is_present=True)


def contacts(session: Session, now: datetime) -> dict[str, Contact]:
    """Return the state of each machine that may connect, by name."""
    joined = session.scalars(select(Machine).where(~Machine.is_removed).order_by(Machine.name)).all()
    workers = nodes.present(session, NodeKind.WORKER, now) if joined else []
    return {machine.name: last_contact(machine, workers) for machine in joined}


def record_contacts(session: Session, now: datetime) -> set[str]:
    """Store the contacts, and delete removed machines. Return the queues that a machine no longer reads."""
    # locked, because a removed machine may be added again at this moment
    machines = session.scalars(select(Machine).order_by(Machine.name).with_for_update()).all()
    workers = nodes.present(session, NodeKind.WORKER, now)
    left_queues: set[str] = set()
    for machine in machines:
        contact = last_contact(machine, workers)
        if contact.is_present:
            left_queues.update(set(machine.queues) - set(contact.queues))
            machine.seen_at, machine.release, machine.queues, _ = contact
        elif machine.is_removed:
            left_queues.update(machine.queues)
            _delete(session, machine)
    session.flush()
    return left_queues


def _delete(session: Session, machine: Machine) -> None:
    """Delete a machine with its workers, because the System page would show these as lost."""
    for table in (Node, VanishedNode):
        db.execute(session, delete(table).where(func.split_part(table.name, "@", 2) == machine.name), {})
    session.delete(machine)
