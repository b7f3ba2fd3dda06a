"""The incident that is open while the disk of `punctual server` is nearly full. Once it is full, nothing is sent."""

from datetime import datetime

from sqlalchemy import exists, literal_column
from sqlalchemy.orm import Session

from app.enums import NodeKind
from app.messages import DISK
from app.models import Node
from app.monitoring import disks, nodes
from app.tasks.system import problem_tasks

_HAS_SHORTAGE = exists().where(Node.details.has_key(literal_column(f"'{disks.DETAIL}'")))
NEEDS_UPDATE = _HAS_SHORTAGE | problem_tasks.MAY_HAVE_INCIDENT


def update_incident(session: Session, now: datetime) -> int:
    """Open or close the incident by the reports of all beats, so that two beats agree. Return the number of changes."""
    beats = nodes.present(session, NodeKind.BEAT, now)
    if not beats:  # as after an outage, when nothing shows yet that the disk has room
        return 0
    shortages = [beat.details[disks.DETAIL] for beat in beats if disks.DETAIL in beat.details]
    reasons = {DISK: f"{min(shortages)} {disks.REMEDY}"} if shortages else {}
    description = "Paused while the disk of the server is nearly full."
    return problem_tasks.update_all(session, now, reasons, target=DISK, description=description)
