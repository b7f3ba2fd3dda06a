"""The Celery app, its queues, and confirmed publishing."""

from app import settings
from app.broker.apps import app_queues

settings.Settings.announced_queues = app_queues.load
