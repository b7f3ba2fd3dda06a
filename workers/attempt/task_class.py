"""The base class of the targets in Punctual's workers."""

import inspect
from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from celery import Task
from celery.app.autoretry import add_autoretry_behaviour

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
    if getattr(task, "autoretry_for", None) and is_async(task):
        _add_async_autoretry(task)
    chosen: Callable[..., Any] = task.run if type(task).__call__ in PLAIN_CALLS else task
    return chosen


@cache
def _add_async_autoretry(task: Any) -> None:
    """Apply `autoretry_for` to an `async def`, once. Celery's wrapper returns before the coroutine has started."""
    run = task.run

    def raise_again(exc: Exception) -> None:
        raise exc

    async def finish(coroutine: Any) -> Any:
        try:
            return await coroutine
        except Exception as exc:  # noqa: BLE001 - Celery's wrapper decides, on a twin because runs share the task
            twin = object.__new__(type(task))
            vars(twin).update(run=raise_again, retry=task.retry, request_stack=task.request_stack)
            add_autoretry_behaviour(twin)
            return twin.run(exc)

    @wraps(run)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = run(*args, **kwargs)
        return finish(result) if inspect.iscoroutine(result) else result

    task.run = call


def is_async(task: Any) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(task.run))


def only_waits(task: Any) -> bool:
    """Return whether the runs of a target need no place, and continue in another worker without a loss."""
    return bool(getattr(task, "only_waits", False))


def runs_program(task: Any) -> bool:
    """Return whether a target only starts a program, and waits for it."""
    return bool(getattr(task, "runs_program", False))


def is_supervised(task: Any) -> bool:
    """Return whether an event loop supervises this target in a thread or as a program."""
    return not is_async(task) and (runs_program(task) or bool(getattr(task, "threaded", False)))


@cache
def needs_thread(task: Any) -> bool:
    """Return whether this target would block an event loop."""
    return not is_async(task) and not runs_program(task)
