"""The clients of connected apps that are too old for this release.

Clients announce their release only since 0.10.0. An earlier one counts as outdated if its requests lack a field that
0.9.0 always sends. So the workers of 0.4.0 to 0.8.0 look like those of 0.9.0, and are treated like them.
"""

from collections.abc import Iterable
from datetime import datetime

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import settings
from app.models import Node, Source

IS_OUTDATED = ~Node.details.has_key("claims")
"""The condition that a worker of an app executes its messages without a claim, so that a copy would run twice."""


def find_outdated(session: Session, now: datetime, app_workers: Iterable[Node]) -> list[str]:
    """Return the workers and schedules whose apps must upgrade their clients."""
    if not settings.load().external_queues:
        return []
    workers = {f"the worker {node.details['worker']}" for node in app_workers if "claims" not in node.details}
    sources = session.scalars(select(Source.name).where(Source.scheduler.is_(None), Source.lease_until > now))
    return sorted({*workers, *(f"the sync process of {name}" for name in sources)})
