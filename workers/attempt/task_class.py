"""The base class of the targets in Punctual's workers."""

import inspect
from collections.abc import Callable
from functools import cache
from typing import Any

from celery import Task

from app.messages import COMMAND
from punctual.execution import django_connections
from workers.attempt import coroutines, isolation, run_context


class TargetTask(Task):  # type: ignore[misc]
    """A Celery task whose function may be a coroutine function, even if another app calls it directly."""

    Request = "workers.celery_internals.redaction:MaskedRequest"

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if self.request.called_directly:
            return super().__call__(*args, **kwargs)
        if self.request.is_eager or run_context.current() is not None:  # the surrounding call cleans up
            return coroutines.finish(self.run(*args, **kwargs))
        try:
            with isolation.of(self.name), django_connections.Checks():
                return coroutines.finish(self.run(*args, **kwargs))
        finally:
            django_connections.close_old()


PLAIN_CALLS = (Task.__call__, TargetTask.__call__)
"""Methods that only call the function of a task."""


def function(task: Any) -> Callable[..., Any]:
    """Return the callable of a target. As in Celery, that is the task itself if its class defines `__call__`."""
    chosen: Callable[..., Any] = task.run if type(task).__call__ in PLAIN_CALLS else task
    return chosen


def is_async(task: Any) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(task.run))


def only_waits(task: Any) -> bool:
    """Return whether the runs of a target need no place, and continue in another worker without a loss."""
    return bool(getattr(task, "only_waits", False))


def is_supervised(task: Any) -> bool:
    """Return whether an event loop supervises this target in a thread or as a program."""
    return not is_async(task) and (task.name == COMMAND or bool(getattr(task, "threaded", False)))


@cache
def needs_thread(task: Any) -> bool:
    """Return whether this target would block an event loop."""
    return not is_async(task) and task.name != COMMAND
