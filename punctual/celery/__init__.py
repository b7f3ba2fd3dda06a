"""Connect a Celery app to Punctual, so that the runs in its own workers have a complete record:

    app = Celery("shop", broker=…)
    punctual.celery.connect(app)

The app's pool, queues and settings stay as they are, and its tasks run as before while Punctual or
the broker is unavailable.
"""

from datetime import timedelta

from celery import Celery

from punctual.celery import deferral
from punctual.celery.reporter import Reporter


def connect(app: Celery, *, defer_after: float | timedelta | None = None) -> None:
    """Report the runs in this app's workers to Punctual. Call this function once, right after you create the app.

    With `defer_after`, each call whose `eta` or `countdown` is over this many seconds away becomes a one-time task.
    """
    if defer_after is not None:
        seconds = defer_after.total_seconds() if isinstance(defer_after, timedelta) else defer_after
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds >= 0:
            raise ValueError(f"defer_after: must be a number of seconds, such as 60, not {defer_after!r}")
        deferral.install(app, seconds)
    Reporter(app).listen()
