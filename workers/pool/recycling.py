"""Replaces a pool process after a maximum of calls, above a maximum of memory, or if `isolation` requires it.

Celery's own mechanism counts a batch as one task, and may send a claimed run to a process that is already ending.
"""

import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from billiard.compat import mem_rss
from celery.app import trace
from celery.concurrency import prefork

from app import messages
from workers.attempt import isolation
from workers.celery_internals import pool_internals

MIN_BATCHED_CALLS = 5
"""If a process ends after fewer calls, the rest of its batch is executed singly. Otherwise each new process would
claim and requeue nearly all of these runs again."""

log = logging.getLogger(__name__)


@dataclass
class Usage:
    """The use of this pool process. Each one inherits the maximums from its worker."""

    max_calls: int | None = None
    max_memory: int | None = None
    """In KiB."""
    calls: int = 0
    is_spent: bool = False
    change: str | None = None
    is_interrupted: bool = False
    """Whether a timeout or a cancellation has interrupted a run."""

    @property
    def is_short_lived(self) -> bool:
        return self.is_spent and self.calls < MIN_BATCHED_CALLS

    def add_call(self, target: str) -> None:
        self.calls += 1
        self.change = isolation.lasting_change()
        if self.change:
            self.is_spent = True
        if self.max_calls and self.calls >= self.max_calls:
            self.is_spent = True
        if self.max_memory and (memory := mem_rss()) > self.max_memory:
            log.warning("pool process exceeds its memory maximum after %s, replacing it: %d KiB", target, memory)
            self.is_spent = True


usage = Usage()


def log_change(target: str, change: str | None) -> None:
    """Log in the main process, because the target may have redirected or closed the pool process's log."""
    if change:
        log.info("%s has changed %s, replacing its pool process", target, change)


def install(worker: Any) -> None:
    """Take over the maximums that Celery has read from the command line or the settings."""
    usage.max_calls, usage.max_memory = worker.max_tasks_per_child, worker.max_memory_per_child
    worker.max_tasks_per_child = worker.max_memory_per_child = None
    pool = worker.pool_cls  # `--pool` may name a subclass; Celery's banner and statistics show its name
    worker.pool_cls = type(pool.__name__, (RecyclingPool, pool), {"__module__": pool.__module__})


class RecyclingPool(prefork.TaskPool):  # type: ignore[misc]
    """Checks a process after an ordinary Celery call. `workers.pool.execution` does so after a run."""

    def apply_async(self, target: Callable[..., Any], args: Sequence[Any] = (), **options: Any) -> Any:
        is_call = target in {trace.fast_trace_task, trace.trace_task_ret}
        if not is_call or args[0].startswith(messages.SYSTEM_PREFIX):
            return super().apply_async(target, args, **options)
        callback = options.pop("callback")

        def on_result(answer: tuple[Any, int, Usage]) -> None:
            result, pid, used = answer
            if used.is_spent:
                log_change(args[0], used.change)
                pool_internals.replace(self, pid)
            callback(result)

        return super().apply_async(_call, (target, args), callback=on_result, **options)


def _call(target: Callable[..., Any], args: Sequence[Any]) -> tuple[Any, int, Usage]:
    result = target(*args)
    usage.add_call(args[0])
    return result, os.getpid(), usage
