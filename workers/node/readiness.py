"""Whether this worker is alive and ready, for its probes and for `celery inspect ping`."""

import sys
import threading
import time
import traceback
from typing import Any

from celery.worker.control import inspect_command

from app.monitoring import readiness
from workers.attempt.kept_connections import kept_connections
from workers.event_loop.parent.pool import loops
from workers.node.drain import drain
from workers.pool.recorder import recorder

STALLED_AFTER = 15.0
"""Seconds after which the recording of an outcome counts as stalled."""

STALLED = f"This worker has tried to record an outcome for over {STALLED_AFTER:g} s. Check its log."


class WorkerState:
    """The progress of a worker from its start on. The threads of the probes read it."""

    def __init__(self, worker: Any) -> None:
        self.worker = worker
        self.readiness = readiness.Readiness("worker")
        self.has_started = False
        self.has_consumed = False
        """Whether the broker has once accepted all queues. A later refusal is an outage, not a wrong setting."""
        self.port: int | None = None

    def wait_for_database(self) -> None:
        while self.readiness.must_wait():
            if drain.is_requested:
                sys.exit(0)
            time.sleep(readiness.START_INTERVAL)

    def problems(self) -> readiness.Problems:
        """Return why this worker is not ready."""
        if not self.has_started or not self.worker.consumer.has_connected:
            # No connection from this thread yet: a fork during its first imports would block the child forever.
            reason = self.readiness.waiting.text or "the worker is starting, or cannot log in to the broker"
            return {"process": [reason]}
        if not self.has_consumed and self.worker.consumer.unavailable:
            return {"broker": ["a queue cannot be consumed. Check the log, and the permissions of this user"]}
        self.has_consumed = True
        if is_stalled():
            return {"process": [STALLED]}
        problems = self.readiness.problems()
        if not problems and kept_connections.are_missing:
            return {"database": ["no connections for leases and results. Check the log, and the connection limit"]}
        return problems

    def loop_age(self) -> float:
        """Return the seconds since the last turn of Celery's event loop, unless the worker waits for the broker."""
        if not self.has_started or _waits_for_broker():
            return 0.0
        age: float = self.worker.consumer.process_checks.age()
        return age


def _waits_for_broker() -> bool:
    """Return whether the main thread is in a call of the broker's client.

    A user's signal handler or control command may make such a call. It blocks while the broker is frozen or has a
    memory alarm, and a restart would only interrupt the runs.
    """
    innermost = sys._current_frames()[threading.main_thread().ident or 0]  # noqa: SLF001 - the one way to its stack
    for frame, _ in traceback.walk_stack(innermost):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in {"socket", "ssl"}:
            return package in {"amqp", "redis"} or frame.f_code.co_name == "retry_over_time"
    return False


def is_stalled() -> bool:
    waits = [recorder.recording_for()]
    waits += [each.page.recording_for() for each in loops.processes if not each.has_ended]
    return max(waits) > STALLED_AFTER


@inspect_command(default_timeout=0.2)  # type: ignore[untyped-decorator]
def ping(_state: Any, **_: Any) -> dict[str, str]:
    """Answer `celery inspect ping`."""
    if is_stalled():
        return {"error": STALLED}
    return {"ok": "pong"}
