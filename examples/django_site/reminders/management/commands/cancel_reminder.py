from django.contrib.auth.models import User
from django.core.management.base import BaseCommand, CommandError

from reminders import scheduling


class Command(BaseCommand):
    help = "Cancel a user's reminder."

    def add_arguments(self, parser):
        parser.add_argument("username")
        parser.add_argument("reminder_id", type=int)

    def handle(self, username, reminder_id, **_options):
        user = User.objects.filter(username=username).first()
        if user is None or not scheduling.cancel(user, reminder_id):
            raise CommandError(f"{username} has no pending reminder {reminder_id}.")
        self.stdout.write(f"Cancelled reminder {reminder_id}")
