"""The incident that is open while beats or workers cannot use the broker.

Runs stay on time, so nothing else would show that. All shards share the broker, so only the first has the incident.
"""

from dataclasses import replace
from datetime import timedelta

from sqlalchemy.orm import Session

from app import db, shards
from app.enums import IncidentSubject
from app.monitoring import broker_outages
from app.monitoring.broker_outages import Outage
from app.problems import diagnosis, incidents
from app.shards import availability

MIN_OUTAGE = timedelta(seconds=30)
"""A shorter outage opens no incident, because it may be the failover to another node."""


def find_outage() -> Outage:
    """Return the outage of the first shard, with the queues of all available shards."""
    outage = _find_in_shard()
    if not shards.others() or outage.is_unreachable:
        return outage
    queues: set[str] = set()
    for shard, own in availability.attempt_each(lambda _shard: _find_in_shard()).items():
        queues.update(f"{queue} (shard {shard})" for queue in own.queues)
    return replace(outage, queues=frozenset(queues))


def _find_in_shard() -> Outage:
    with db.transaction() as session:
        return broker_outages.find(session, db.now(session))


def update_incident(session: Session, outage: Outage) -> int:
    """Open, reword or close the one incident for all causes of an outage. Return the number of changes."""
    found = diagnosis.of_broker(outage)
    message, remedy = " ".join(each.message for each in found), " ".join(each.remedy for each in found)
    gravest = [replace(problem, message=message, remedy=remedy) for problem in found[:1]]
    return incidents.set_current(session, gravest, IncidentSubject.BROKER, IncidentSubject.BROKER_OF_WORKERS)
