from django.db import transaction

import punctual
from reminders.models import Reminder


def remind(user, text, due_at):
    reminder = Reminder.objects.create(user=user, text=text, due_at=due_at)
    task = {
        "target": "reminders.send",
        "args": [reminder.pk],
        "schedule": {"type": "once", "at": due_at},
        "retry": {"max_attempts": 5},
    }

    def create_task():
        with punctual.Client(timeout=2) as client:
            client.put_task(f"reminder/{reminder.pk}", task)

    transaction.on_commit(create_task, robust=True)
    return reminder


def cancel(user, reminder_id):
    def delete_task():
        with punctual.Client(timeout=2) as client:
            client.delete_task(f"reminder/{reminder_id}")

    deleted, _ = Reminder.objects.filter(user=user, pk=reminder_id).delete()
    if deleted:
        transaction.on_commit(delete_task, robust=True)
    return bool(deleted)
