"""Ends a process that is still running when the grace period after a stop signal is over.

A lock, a full pipe, a silent server or a call into C may keep the main thread from running Python's signal handlers.
So another thread reads the signal from a pipe, to which the interpreter writes at once. In the end a C thread of
`faulthandler` ends the process, because it does not wait for other threads, logs or the database. The kernel ends a
worker's pool processes with the worker.
"""

import faulthandler
import logging
import math
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable

from app import settings

STOP_SIGNALS = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTERM})

FORCE_AFTER = 4.0
"""Seconds from the end of the grace period until the process is ended by force."""

REPORT_BEFORE = 1.0
"""Seconds before the forced end at which the main thread's stack is logged."""

log = logging.getLogger(__name__)


def watch(on_signal: Callable[[int], None] = lambda _: None) -> None:
    """Start a thread that passes the next stop signal to `on_signal`, and then enforces the deadline.

    Call this function in the main thread, and again after a fork.
    """
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
    threading.Thread(target=_wait_for_signal, args=(read_end, on_signal), name="deadline", daemon=True).start()


def _wait_for_signal(signals: int, on_signal: Callable[[int], None]) -> None:
    # The pipe ends after SIGHUP, because Celery closes all files before it executes itself again.
    while received := os.read(signals, 1):
        if received[0] in STOP_SIGNALS:
            on_signal(received[0])
            enforce(settings.load().PUNCTUAL_SHUTDOWN_GRACE + FORCE_AFTER)
            return


class _Deadline:
    at = math.inf


def is_stopping() -> bool:
    """Return whether a stop signal has arrived."""
    return _Deadline.at < math.inf


def enforce(seconds: float) -> None:
    """End this process after `seconds`. This function blocks, so call it in a thread that has no other work."""
    if time.monotonic() + seconds >= _Deadline.at:
        return
    _Deadline.at = time.monotonic() + seconds
    # not to standard error: if it is a full pipe, the C thread would block until somebody reads from it
    faulthandler.dump_traceback_later(seconds, exit=True, file=os.open(os.devnull, os.O_WRONLY))
    time.sleep(seconds - REPORT_BEFORE)
    frame = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001 - the one way to its stack
    log.critical("process does not stop and is ended by force; its stack:\n%s", "".join(traceback.format_stack(frame)))


# A fork shares the pipe. Without this, a signal to a pool process would start the deadline of its worker.
os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))
