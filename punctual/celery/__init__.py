"""Connect a Celery app to Punctual, so that the runs in its own workers have a complete record:

    app = Celery("shop", broker=…)
    punctual.celery.connect(app)

The app's pool, queues and settings stay as they are, and its tasks run as before while Punctual or
the broker is unavailable.
"""

import os
from datetime import timedelta
from typing import Any

from celery import Celery, signals

from punctual.celery.deferring import deferral
from punctual.celery.worker.reporter import Reporter


def __getattr__(name: str) -> Any:
    """Import `Scheduler` on demand, because workers need neither the HTTP client nor the importers."""
    if name != "Scheduler":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from punctual.celery.scheduler.service import Scheduler  # noqa: PLC0415

    return Scheduler


def _return_schedule(sender: Any, **_: Any) -> None:
    """Stop Punctual from running the app's schedule if this beat has started without `Scheduler`."""
    has_key = os.environ.get("PUNCTUAL_KEY") or os.environ.get("PUNCTUAL_KEY_FILE")
    if has_key and not getattr(sender.scheduler, "is_following", False):
        from punctual.celery.scheduler import way_back  # noqa: PLC0415 - as above

        way_back.release(sender.scheduler)


def connect(app: Celery, *, defer_after: float | timedelta | None = None) -> None:
    """Report the runs in this app's workers to Punctual. Call this function once, right after you create the app.

    With `defer_after`, each call whose `eta` or `countdown` is over this many seconds away becomes a one-time task.
    """
    if defer_after is not None:
        seconds = defer_after.total_seconds() if isinstance(defer_after, timedelta) else defer_after
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds >= 0:
            raise ValueError(f"defer_after: must be a number of seconds, such as 60, not {defer_after!r}")
        deferral.install(app, seconds)
    signals.beat_init.connect(_return_schedule, weak=False, dispatch_uid="punctual.return_schedule")
    Reporter(app).listen()
