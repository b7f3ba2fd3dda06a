"""Reads which places the runs of each target need, and which of them workers are short of."""

from collections.abc import Collection
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, case, select
from sqlalchemy.orm import Session

from app.messages import COMMAND
from app.models import Node, Target
from app.monitoring import nodes
from app.monitoring.bottlenecks import Capacity
from punctual.execution import project_targets


def of(target: Any) -> ColumnElement[Any]:
    """Return the SQL for the capacity of the target in a column. Use an outer join: a pattern has another name."""
    is_program = (target == COMMAND) | target.regexp_match(project_targets.START)
    return case(
        (is_program & Target.is_supervised.is_not(False), Capacity.COMMANDS),
        (Target.is_supervised | Target.is_async, Capacity.LOOPS),
        else_=Capacity.POOL,
    )


OF_TARGET = of(Target.name)


def read(session: Session, targets: Collection[str]) -> dict[str, Capacity]:
    """Return the capacity of each of these targets that a worker has announced."""
    known = {name: Capacity(capacity) for name, capacity in session.execute(select(Target.name, OF_TARGET))}
    return {name: known[pattern] for name in targets if (pattern := project_targets.find_pattern(name, known))}


def shortages(session: Session, now: datetime, targets: Collection[str]) -> dict[tuple[str, str], str]:
    """Return why the runs of these targets have recently waited in live workers, by queue and target."""
    workers = [node.details for node in session.scalars(select(Node)) if nodes.is_present(node, now)]
    return {
        (queue, target): worker["shortages"][capacity]
        for target, capacity in read(session, targets).items()
        for worker in workers
        if capacity in worker.get("shortages", ())
        for queue in worker["queues"]
    }
