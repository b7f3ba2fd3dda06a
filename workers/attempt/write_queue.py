"""A thread of a worker's main process that writes to PostgreSQL in turn, so that neither Celery's event loop nor a
heartbeat waits for it.

It records failures that a killed pool process cannot record itself.
"""

import contextlib
import logging
import queue
import threading
from collections.abc import Callable

from app import errors

RETRY_INTERVAL = 0.5
"""Seconds between two attempts while PostgreSQL is unavailable."""

log = logging.getLogger(__name__)

_writes: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()


def put(job: Callable[[], object]) -> None:
    """Queue a database write."""
    _writes.put(job)


class WriteQueue(threading.Thread):
    """Executes queued database writes in turn, so that no heartbeat waits for them."""

    def __init__(self) -> None:
        super().__init__(name="write queue", daemon=True)
        self.stopping = threading.Event()

    def run(self) -> None:
        while not (self.stopping.is_set() and _writes.empty()):
            with contextlib.suppress(queue.Empty):
                self.execute(_writes.get(timeout=RETRY_INTERVAL))

    def execute(self, job: Callable[[], object]) -> None:
        """Execute a write. Queue it again if PostgreSQL is unavailable."""
        try:
            job()
        except errors.Unavailable:
            _writes.put(job)
            self.stopping.wait(RETRY_INTERVAL)
        except Exception:
            log.exception("cannot record the end of a run whose process died; the chores of the beats will do so")
