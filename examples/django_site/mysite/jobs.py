import os

import django

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
django.setup()

import reminders.tasks  # noqa: E402, F401 - models can be imported only after the setup
