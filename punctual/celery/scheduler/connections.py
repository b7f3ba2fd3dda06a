"""The housekeeping of Django's connections, which django-celery-beat does in each of its own ticks."""

from punctual.execution.django_connections import close_old

__all__ = ["INTERVAL", "close_old"]

INTERVAL = 5.0
"""Seconds between two ticks of django-celery-beat. By default, each cleanup costs a new connection."""
