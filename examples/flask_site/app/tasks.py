from datetime import UTC, datetime, timedelta

from celery import shared_task

import punctual
from app.models import Notification, Reminder, db


@punctual.schedule("0 3 * * *", timezone="Europe/Paris", retry={"max_attempts": 3})
@shared_task(name="reminders.clean_up")
def clean_up():
    """Delete notifications that are over 30 days old."""
    cutoff = datetime.now(UTC) - timedelta(days=30)
    db.session.execute(db.delete(Notification).where(Notification.created_at < cutoff))
    db.session.commit()


@shared_task(name="reminders.send")
def send(reminder_id):
    """Notify the user, unless the reminder was cancelled or already sent."""
    delete = db.delete(Reminder).filter_by(id=reminder_id)
    reminder = db.session.execute(
        delete.returning(Reminder.user_id, Reminder.text)
    ).first()
    if reminder is not None:
        db.session.add(Notification(user_id=reminder.user_id, text=reminder.text))
    db.session.commit()


@punctual.schedule(timedelta(minutes=15))
@shared_task(name="reminders.send_overdue")
def send_overdue():
    """Send reminders that could not be scheduled."""
    cutoff = datetime.now(UTC) - timedelta(minutes=5)
    for reminder_id in db.session.scalars(
        db.select(Reminder.id).where(Reminder.due_at < cutoff)
    ).all():
        send(reminder_id)
