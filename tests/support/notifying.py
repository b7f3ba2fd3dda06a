"""Opens and closes incidents, and sends their notifications as a beat does."""

from uuid import uuid4

from sqlalchemy import func, text, update

from app import db
from app.enums import IncidentKind
from app.models import Incident
from app.monitoring import incidents
from app.notifications import sender
from beat.routines.notifier import Notifier

PAGES = "https://punctual.example.com"


def notify():
    """Create the pending notifications, and return their contents."""
    with db.transaction() as session:
        session.execute(text("UPDATE incidents SET changed_at = now() - interval '1 minute'"))
        session.execute(text("UPDATE runs SET fired_at = now() - interval '20 minutes'"))
        return [message.kwargs["notice"] for message in sender.create_notifications(session, db.now(session))]


def fail(*tasks, **details):
    with db.transaction() as session:
        problems = [incidents.Problem(task_id=task.id, run_id=uuid4(), **details) for task in tasks]
        incidents.report(session, IncidentKind.FAILED, problems)
    return notify()


def recover(task):
    with db.transaction() as session:
        closed = {"closed_at": func.now(), "resolution": "recovered", "notify_pending": True}
        session.execute(update(Incident).filter_by(task_id=task.id).values(closed))
    return notify()


def start_sending():
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET fired_at = fired_at - interval '1 minute'"))
    return Notifier().step()


def deliver():
    while threads := start_sending():
        for thread in threads:
            thread.join()
