"""The queues to which an app sends its tasks."""

from typing import Any

from celery import Celery


def queue_of(app: Celery, name: str, args: Any = (), kwargs: Any = None) -> str | None:
    """Return the queue that `.delay()` uses for a task, or None if that depends on its arguments."""
    task = app.tasks.get(name)
    options = {"queue": task.queue} if getattr(task, "queue", None) else {}
    # a copy, because routing adds missing queues, which a worker of an older Celery would then consume
    queues = app.amqp.Queues(dict(app.amqp.queues))
    try:
        return str(app.amqp.Router(queues).route(options, name, args, kwargs or {}, task)["queue"].name)
    except Exception:  # noqa: BLE001 - a router of the app may raise anything without arguments
        return None
