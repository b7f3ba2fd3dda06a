"""Finds, opens and closes incidents as the chores of a beat do."""

from datetime import timedelta
from uuid import UUID, uuid4

from sqlalchemy import select, update

from app import db
from app.enums import IncidentKind, Trigger
from app.models import Incident, Run, Task
from app.monitoring import incidents, late_runs, recovery
from app.monitoring.statistics import rollups
from app.runs import transitions
from support.firing import compute_rollups


def close():
    with db.transaction() as session:
        return recovery.close(session)[1]


def find_incidents(**filters):
    with db.transaction() as session:
        return list(session.scalars(select(Incident).filter_by(**filters).order_by(Incident.opened_at)))


def report_delay(task_id):
    """Open a `late` incident, and return its id as text."""
    with db.transaction() as session:
        incidents.report(session, IncidentKind.LATE, [incidents.Problem(task_id=UUID(task_id))])
    return str(find_incidents(task_id=UUID(task_id))[-1].id)


MINUTE = timedelta(minutes=1)


LATE = timedelta(seconds=30)


def add_run(task, before, started=None):
    """Record a run whose slot was `before` ago, and which started `started` after its slot."""
    with db.transaction() as session:
        now = db.now(session)
        session.execute(update(Task).values(updated_at=now - timedelta(days=1)))  # the task was active at that time
        run = transitions.NewRun(id=uuid4(), task=task, slot=now - before, trigger=Trigger.SCHEDULE)
        transitions.record(session, now, [run])
        rollups.reopen(session, [run.slot])  # the beats of that hour would have created its rollups
        if started is not None:
            begun = {"started_at": run.slot + started, "state": "running"}
            session.execute(update(Run).where(Run.id == run.id).values(begun))
    return run


def find_late_runs():
    """Run the chores that find late runs, in the order of the beats."""
    compute_rollups()
    with db.transaction() as session:
        return late_runs.find_late(session, db.now(session))[1]
