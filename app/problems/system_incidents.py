"""The incidents about the clock, task modules, the disk and backups. Beats judge the same reports, so they agree."""

from dataclasses import replace
from datetime import datetime, timedelta

from sqlalchemy import ColumnElement, exists, literal_column
from sqlalchemy.orm import Session

from app import shards
from app.enums import IncidentSubject, NodeKind
from app.models import Node
from app.monitoring import backups, clocks, disks, nodes
from app.problems import incidents, kinds

BACKUP_GRACE = timedelta(hours=1)
"""Time after a start in which the timer makes up for a backup that was due while the machine was off."""

CLOCK_SUBJECTS = (IncidentSubject.CLOCK, IncidentSubject.DISPUTED_CLOCK)
DISK_SUBJECTS = (IncidentSubject.DISK, IncidentSubject.BACKUP)


def _is_announced(detail: str) -> ColumnElement[bool]:
    return exists().where(Node.details.has_key(literal_column(f"'{detail}'")))


MODULES_NEED_UPDATE = _is_announced("broken_modules") | incidents.is_open(IncidentSubject.MODULE)
FILES_NEED_UPDATE = _is_announced(disks.DETAIL) | _is_announced(backups.DETAIL) | incidents.is_open(*DISK_SUBJECTS)


def update_clock(session: Session, now: datetime) -> int:
    """Report PostgreSQL's clock while it disagrees with that of every beat, or of most machines."""
    beats = nodes.present(session, NodeKind.BEAT, now)
    found = []
    if clocks.is_wrong(session, now):
        found = [replace(kinds.WRONG_CLOCK, message=clocks.describe(now))]
    elif dispute := clocks.find_dispute(beats):
        found = [replace(kinds.CLOCK_SKEW, message=dispute)]
    elif beats and clocks.majority_difference(beats) is None:
        # A tie, as while one of three beats restarts, settles no dispute. But it proves that tasks fire again.
        return incidents.set_current(session, [], IncidentSubject.CLOCK)
    return incidents.set_current(session, found, *CLOCK_SUBJECTS)


def update_modules(session: Session, now: datetime) -> int:
    """Report the task modules that a worker cannot import."""
    workers = nodes.accepting_workers(session, now)
    # Without a worker, as during a restart, nothing shows that a module works again. All shards have the same modules.
    if not workers or shards.current() != shards.FIRST:
        return 0
    found = [
        kinds.BROKEN_MODULE.of(name=name, message=error)
        for worker in workers
        for name, error in worker.details.get("broken_modules", {}).items()
    ]
    return incidents.set_current(session, found, IncidentSubject.MODULE)


def update_files(session: Session, now: datetime) -> int:
    """Report a disk of `punctual server` that is nearly full, and an overdue backup. A full disk would send nothing."""
    beats = nodes.present(session, NodeKind.BEAT, now)
    if not beats:  # as after an outage, when nothing shows yet that the disk has room
        return 0
    was_overdue = incidents.current(session, IncidentSubject.BACKUP)
    found = []
    for beat in beats:
        if shortage := beat.details.get(disks.DETAIL):
            found.append(kinds.DISK_NEARLY_FULL.of(message=shortage))
        overdue = beat.details.get(backups.DETAIL)
        if overdue and (was_overdue or now - beat.started_at > BACKUP_GRACE):
            found.append(kinds.BACKUP_OVERDUE.of(message=overdue))
    return incidents.set_current(session, found, *DISK_SUBJECTS)
