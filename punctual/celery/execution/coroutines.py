"""Awaits the `async def` tasks of an app. Celery only calls them, and treats the coroutine as their result."""

import asyncio
import functools
import inspect
from collections.abc import Callable
from typing import Any

from celery import Celery, Task

from punctual.execution import django_connections, unwrapping


def await_tasks(app: Celery, pool_class: Any) -> None:
    """Wrap the tasks of a starting worker, unless their class or the pool may await them itself."""
    pool = getattr(pool_class, "__module__", pool_class)
    if str(pool).rpartition(".")[2] not in {"prefork", "processes", "solo", "thread", "threads"}:
        return
    for task in app.tasks.values():
        name = "_orig_run" if hasattr(task, "_orig_run") else "run"  # inside the wrapper of `autoretry_for`
        function = getattr(task, name)
        has_own_call = any("__call__" in vars(cls) for cls in type(task).__mro__ if cls is not Task)
        if inspect.iscoroutinefunction(inspect.unwrap(function)) and not has_own_call:
            setattr(task, name, _awaiting(task, function))


def _awaiting(task: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        is_for_caller = task.request.called_directly or is_on_loop()  # `await task()` must still work
        if is_for_caller or not inspect.iscoroutine(result):
            return result
        with django_connections.Checks():  # Celery's own cleanup misses the thread of the asynchronous ORM
            return asyncio.run(result)

    call.__signature__ = unwrapping.read_signature(function)  # type: ignore[attr-defined]
    return call


def is_on_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
