from datetime import timedelta

from celery import shared_task
from django.db import transaction
from django.utils import timezone

import punctual
from reminders.models import Notification, Reminder


@punctual.schedule("0 3 * * *", timezone="Europe/Paris", retry={"max_attempts": 3})
@shared_task(name="reminders.clean_up")
def clean_up():
    """Delete notifications that are over 30 days old."""
    Notification.objects.filter(
        created_at__lt=timezone.now() - timedelta(days=30)
    ).delete()


@shared_task(name="reminders.send")
def send(reminder_id):
    """Notify the user, unless the reminder was cancelled or already sent."""
    with transaction.atomic():
        reminder = Reminder.objects.select_for_update().filter(pk=reminder_id).first()
        if reminder is not None:
            Notification.objects.create(user=reminder.user, text=reminder.text)
            reminder.delete()


@punctual.schedule(timedelta(minutes=15))
@shared_task(name="reminders.send_overdue")
def send_overdue():
    """Send reminders that could not be scheduled."""
    for reminder in Reminder.objects.filter(
        due_at__lt=timezone.now() - timedelta(minutes=5)
    ):
        send(reminder.pk)
