from django.contrib.auth.models import User
from django.test import TestCase
from django.utils import timezone

import punctual.testing
from reminders import scheduling, tasks


class ReminderTests(TestCase):
    def setUp(self):
        self.recorded = self.enterContext(punctual.testing.recording())
        self.user = User.objects.create_user("demo")
        with self.captureOnCommitCallbacks(execute=True):
            self.reminder = scheduling.remind(self.user, "Tea", timezone.now())

    def test_a_repeated_run_notifies_once(self):
        [task] = self.recorded.tasks(target=tasks.send.name)
        tasks.send(*task["args"])
        tasks.send(*task["args"])
        self.assertEqual(self.user.notification_set.get().text, "Tea")

    def test_a_cancelled_reminder_is_not_sent(self):
        with self.captureOnCommitCallbacks(execute=True):
            scheduling.cancel(self.user, self.reminder.pk)
        self.assertEqual(list(self.recorded.tasks()), [])
        tasks.send(self.reminder.pk)
        self.assertFalse(self.user.notification_set.exists())
