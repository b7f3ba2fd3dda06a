"""The queues that the task form and the filter of the task list offer."""

from collections.abc import Collection, Iterable, Sequence

from sqlalchemy.orm import Session

from app import db, settings, shards
from app.access import actors
from app.messages import CALLS_QUEUE, DEFAULT_QUEUE
from app.monitoring import queue_machines
from app.obstacles import task_groups
from punctual.text import wording

MAX_MACHINES = 3
"""Maximum number of machines that a choice names."""


def for_list(session: Session, shown: Iterable[str]) -> list[str]:
    """Return the queues for the filter, including the shown queues."""
    served = queue_machines.find(session, db.now(session))
    return sorted({*_known(session, served.keys()), *shown} - {""})


def for_form(session: Session, chosen: Iterable[str]) -> dict[str, str]:
    """Return the label of each queue. The queue of another app is included only if it is among the chosen ones."""
    machines = queue_machines.find(session, db.now(session))
    own_queues = _known(session, {DEFAULT_QUEUE, *machines}) - settings.load().external_queues
    names = sorted({*own_queues, *chosen} - {""})
    return {name: f"{name} ({_describe(name, machines.get(name, ()))})" for name in names}


def _known(session: Session, served: Collection[str]) -> set[str]:
    """Return these queues and those of the tasks in use, as far as the client may know them."""
    actor = actors.current(session)
    if actor and actor.queues is not None:
        return set(actor.queues)
    queues = set(served)
    if not (actor and actor.is_restricted):  # the query ignores the restrictions of a key
        queues.update(*shards.ask_each(session, task_groups.find_queues))
    return queues - {CALLS_QUEUE}


def _describe(queue: str, machines: Sequence[queue_machines.Machine]) -> str:
    if queue in settings.load().external_queues:
        return "another app"
    if not machines:
        return "no worker"
    names = wording.listing([machine.name for machine in machines], MAX_MACHINES)
    return f"on {names}" if len(machines) == 1 else f"on one of {names}"
