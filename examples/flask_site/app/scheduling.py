from flask import current_app

import punctual
from app.models import Reminder, db
from punctual.errors import PunctualError


def remind(user_id, text, due_at):
    insert = db.insert(Reminder).values(user_id=user_id, text=text, due_at=due_at)
    reminder_id = db.session.scalar(insert.returning(Reminder.id))
    db.session.commit()
    task = {
        "target": "reminders.send",
        "args": [reminder_id],
        "schedule": {"type": "once", "at": due_at},
        "retry": {"max_attempts": 5},
    }
    try:
        with punctual.Client(timeout=2) as client:
            client.put_task(f"reminder/{reminder_id}", task)
    except PunctualError:
        current_app.logger.exception(
            "cannot schedule reminder %s, it may be sent late", reminder_id
        )
    return reminder_id


def cancel(user_id, reminder_id):
    deleted = db.session.execute(
        db.delete(Reminder).filter_by(id=reminder_id, user_id=user_id)
    ).rowcount
    db.session.commit()
    if deleted:
        try:
            with punctual.Client(timeout=2) as client:
                client.delete_task(f"reminder/{reminder_id}")
        except PunctualError as error:
            current_app.logger.warning(
                "cannot delete the task of cancelled reminder %s: %s", reminder_id, error
            )
    return bool(deleted)
