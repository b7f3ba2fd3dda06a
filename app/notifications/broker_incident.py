"""The incident that is open while no beat reaches the broker. Runs stay on time, so nothing else would show that."""

from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from app import shards
from app.enums import NodeKind
from app.messages import BROKER
from app.monitoring import nodes
from app.tasks.system import problem_tasks

MIN_OUTAGE = timedelta(seconds=30)
"""A shorter outage opens no incident, because it may be the failover to another node."""

REASON = (
    "No beat can reach the broker. Workers take their runs from PostgreSQL, but the runs of Celery apps wait."
    " Start the broker, or correct BROKER_URL."
)


def update_incident(session: Session, now: datetime, *, has_broker: bool) -> int:
    """Open or close the incident if the beats' reports confirm this beat's check. Return the number of changes."""
    if shards.current() != shards.FIRST:  # all shards share the broker
        return 0
    # A check races with the return of the broker. Without the confirmation, two beats would close and reopen it.
    if nodes.lack_broker(nodes.present(session, NodeKind.BEAT, now)) == has_broker:
        return 0
    reasons = {} if has_broker else {BROKER: REASON}
    description = "Paused while no beat can reach the broker."
    return problem_tasks.update_all(session, now, reasons, target=BROKER, description=description)
