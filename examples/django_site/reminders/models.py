from django.conf import settings
from django.db import models
from django.utils import timezone


class Reminder(models.Model):
    """A pending reminder. Sending or cancelling it deletes the row."""

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    text = models.TextField()
    due_at = models.DateTimeField(db_index=True)

    def __str__(self):
        return self.text


class Notification(models.Model):
    """A message in a user's inbox."""

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    text = models.TextField()
    created_at = models.DateTimeField(default=timezone.now, db_index=True)

    def __str__(self):
        return self.text
