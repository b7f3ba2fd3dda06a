"""Stops a worker. Runs that do not end within a grace period are requeued, and do not count as failed.

Messages of runs that have not started return to the broker at once. A run that exceeds the grace period is requeued as
a new attempt, which does not count towards its task's `max_attempts`. Only then is its process stopped.
"""

import logging
import signal
import threading
import time
from collections.abc import Iterable
from types import FrameType
from typing import Any

from celery.worker import state

from app import db, errors, settings
from app.process import deadline
from app.runs import attempts
from workers.attempt import stop_signal
from workers.celery_internals import pool_internals
from workers.event_loop.parent.pool import loops
from workers.pool import requests, retirement
from workers.programs import tracking

CLEANUP_TIMEOUT = 2.0
"""Seconds between SIGTERM and SIGKILL, in which a target can clean up."""

WRITE_TIMEOUT = 5.0
"""Seconds for which a stopped worker waits for the last statements of its threads."""

POLL_INTERVAL = 0.1

log = logging.getLogger(__name__)


class GracePeriod(threading.Thread):
    """Requeues the runs that have not ended within the grace period, or at once if all pool processes have died.

    Meanwhile the worker's main thread waits for the pool. Without this thread, it would wait forever if a process died
    in the middle of a message.
    """

    def __init__(self, processes: Any, seconds: float) -> None:
        super().__init__(name="grace", daemon=True)
        self.processes = processes
        self.end = time.monotonic() + seconds
        self.unblocker = pool_internals.Unblocker(processes)

    def end_now(self, _number: int, _frame: FrameType | None) -> None:
        """End the grace period. This is a signal handler, so it takes no lock and logs nothing."""
        self.end = loops.stop_at = time.monotonic()

    def run(self) -> None:
        while (is_alive := self._has_work()) and time.monotonic() < self.end:
            self._wait(POLL_INTERVAL)
        stop_signal.end_grace()
        if not is_alive:
            self._wait(CLEANUP_TIMEOUT)  # the main thread may still read the results of the last runs
        ended_at = time.monotonic()
        # only runs in pool processes, because `loops.stop` requeues the asynchronous runs
        remaining = requests.in_processes()
        if remaining:
            log.warning("%d messages not done within the grace period, their runs are requeued", len(remaining))
            running = {request: [*requests.current_runs([request])] for request in remaining}
            _requeue(remaining)
            for request, references in running.items():
                # with the programs, because they would run beside the next attempt
                if self._prepare_end(request):
                    tracking.kill_process(request.worker_pid, references, signal.SIGTERM)
            time.sleep(CLEANUP_TIMEOUT)
            for request, references in running.items():
                if self._prepare_end(request):
                    tracking.kill_process(request.worker_pid, references)
        # without a cleanup the whole time remains, and an orderly end of the pool alone takes over a second
        cleanup_time = min(time.monotonic() - ended_at, CLEANUP_TIMEOUT)
        deadline.enforce(deadline.FORCE_AFTER - cleanup_time)

    def _has_work(self) -> bool:
        # In this order, because a process that leaves the pool is retired before the pool forgets it.
        return pool_internals.is_alive(self.processes) or retirement.is_any_alive() or loops.count > 0

    def _wait(self, seconds: float) -> None:
        """Sleep, and unblock the pool again and again, because the main thread may fill a pipe after it was emptied."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.unblocker.unblock()
            time.sleep(POLL_INTERVAL)

    def _prepare_end(self, request: Any) -> bool:
        """Return whether a process still executes this request. If so, tell the pool that its end is intended."""
        process = pool_internals.process_by_pid(self.processes, request.worker_pid)
        if process is None or request not in state.active_requests:
            return False
        pool_internals.expect_end(process)
        return True


def begin(processes: Any) -> list[Any]:
    """Start the grace period. Return the requests that no process has started, which the caller must return."""
    grace = GracePeriod(processes, settings.load().PUNCTUAL_SHUTDOWN_GRACE)
    signal.signal(signal.SIGQUIT, grace.end_now)  # Celery's handler would kill the runs without requeueing them
    grace.start()
    return [request for request in tuple(state.reserved_requests) if request not in state.active_requests]


def join(threads: Iterable[threading.Thread], seconds: float) -> None:
    """Wait for the end of these threads, but no longer than `seconds` in all."""
    end = time.monotonic() + seconds
    for thread in threads:
        if thread.is_alive():
            thread.join(timeout=max(0.0, end - time.monotonic()))


def _requeue(remaining: Iterable[Any]) -> None:
    """Requeue runs in PostgreSQL before their processes are stopped, so that the stop does not count as a failure."""
    db.reserve_connection()  # other threads may wait for the shared ones without a limit
    try:
        with db.lookups() as session:
            attempts.requeue(session, [*requests.current_runs(remaining)], delay=CLEANUP_TIMEOUT)
    except errors.Unavailable:
        log.warning("PostgreSQL unavailable: the runs of this worker count as lost, and are retried as such")
