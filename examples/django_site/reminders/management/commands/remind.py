from datetime import timedelta

from django.contrib.auth.models import User
from django.core.management.base import BaseCommand
from django.utils import timezone

from reminders import scheduling


class Command(BaseCommand):
    help = "Schedule a reminder. Create the user if necessary."

    def add_arguments(self, parser):
        parser.add_argument("username")
        parser.add_argument("text")
        parser.add_argument(
            "--seconds", type=int, required=True, help="seconds until the reminder is due"
        )

    def handle(self, username, text, seconds, **_options):
        user, _ = User.objects.get_or_create(username=username)
        reminder = scheduling.remind(
            user, text, timezone.now() + timedelta(seconds=seconds)
        )
        self.stdout.write(f"Created reminder {reminder.pk}")
