"""The machines on which the runs of each queue are executed."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy.orm import Session

from app.monitoring import nodes


@dataclass(frozen=True, kw_only=True)
class Machine:
    """A machine whose workers read a queue."""

    name: str
    directories: list[str]
    """The working directories of these workers, as far as they report one."""


def find(session: Session, now: datetime) -> dict[str, list[Machine]]:
    """Return the machines of each queue, by name. Only Punctual's live workers that are not draining count."""
    directories: dict[tuple[str, str], set[str]] = defaultdict(set)
    for worker in nodes.accepting_workers(session, now):
        for queue in worker.details.get("queues", ()):
            of_machine = directories[queue, nodes.host(worker.name)]
            if directory := worker.details.get("directory"):
                of_machine.add(directory)
    machines: dict[str, list[Machine]] = {}
    for (queue, name), of_machine in sorted(directories.items()):
        machines.setdefault(queue, []).append(Machine(name=name, directories=sorted(of_machine)))
    return machines
