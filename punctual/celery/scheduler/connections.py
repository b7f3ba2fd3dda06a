"""The housekeeping of Django's connections, which django-celery-beat does in each of its own ticks."""

import contextlib
import sys

INTERVAL = 5.0
"""Seconds between two ticks of django-celery-beat. By default, each cleanup costs a new connection."""


def close_old() -> None:
    """Close this thread's broken and expired connections to all databases. The next query connects again."""
    db, conf = sys.modules.get("django.db"), sys.modules.get("django.conf")
    if db is None or conf is None or not conf.settings.configured:
        return
    with contextlib.suppress(db.Error):
        db.close_old_connections()
