"""Connect a Celery app to Punctual, so that the runs in its own workers have a complete record:

    app = Celery("shop", broker=…)
    punctual.celery.connect(app)

The app's pool, queues and settings stay as they are, and its tasks run as before while Punctual or
the broker is unavailable.
"""

from datetime import timedelta

from celery import Celery, signals

from punctual.celery import coroutines
from punctual.celery.deferral import Deferral
from punctual.celery.reporter import Reporter


def connect(app: Celery, *, defer_after: float | timedelta | None = None) -> None:
    """Report the runs in this app's workers to Punctual. Call this function once, right after you create the app.

    With `defer_after`, each call whose `eta` or `countdown` is over this many seconds away becomes a one-time task.
    """
    if defer_after is not None:
        seconds = defer_after.total_seconds() if isinstance(defer_after, timedelta) else defer_after
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds >= 0:
            raise ValueError(f"defer_after: must be a number of seconds, such as 60, not {defer_after!r}")
        if isinstance(app.send_task, Deferral):
            app.send_task.after = seconds
        else:
            Deferral(app, seconds).install()
    reporter = Reporter(app)
    for event, receiver in (
        (signals.worker_init, reporter.open),
        (signals.worker_init, coroutines.await_tasks),
        (signals.worker_ready, reporter.announce),
        (signals.worker_shutdown, reporter.close),
        (signals.task_received, reporter.received),
        (signals.task_prerun, reporter.executions.started),
        (signals.task_postrun, reporter.executions.ended),
        (signals.task_failure, reporter.failed),
        (signals.task_revoked, reporter.revoked),
        (signals.task_unknown, reporter.unknown),
        (signals.before_task_publish, reporter.executions.published),
    ):
        event.connect(receiver, weak=False, dispatch_uid=f"punctual.{receiver.__name__}")
