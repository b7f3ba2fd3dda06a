"""The watchdog ends a beat that hangs, so that its supervisor starts it again.

It measures for how long a watched thread has set no mark (`app.process.liveness`). Waiting for an unavailable
database is not a hang: each such wait is bounded, and sets a mark before and after it.
"""

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from app.process import liveness
from beat.status import BeatStatus

CHECK_INTERVAL = 0.25
"""Seconds between two checks."""

EXIT_CODE = 70
"""The exit code of a beat that hung: EX_SOFTWARE."""

LOG_TIMEOUT = 0.25
"""Seconds that the watchdog waits for its last log line. The wait is limited, because the thread that hangs may hold
the lock of the log."""

log = logging.getLogger(__name__)


@dataclass(kw_only=True)
class WatchedThread:
    """A thread, its latest mark, and the seconds that have counted without a mark since then."""

    thread: threading.Thread
    mark: liveness.Mark | None = None
    idle: float = 0.0


class Watchdog(threading.Thread):
    """Checks the watched threads and keeps the health file fresh. It never waits for anything else.

    A suspended machine or a stopped process must not count as a hang. So however long the time between two checks was,
    at most twice CHECK_INTERVAL is counted.
    """

    def __init__(self, node: BeatStatus, end: Callable[[int], Any] = os._exit) -> None:
        super().__init__(name="watchdog", daemon=True)
        self.node = node
        self.end = end
        self.stopping = threading.Event()
        self.watched: list[WatchedThread] = []

    def watch(self, thread: threading.Thread) -> None:
        """Watch a thread from its first mark on. A watched thread that dies counts as hanging."""
        self.watched.append(WatchedThread(thread=thread))

    def run(self) -> None:
        checked_at = time.monotonic()
        written_at = 0.0
        while not self.stopping.wait(CHECK_INTERVAL):
            now = time.monotonic()
            self.check(min(now - checked_at, 2 * CHECK_INTERVAL))
            checked_at = now
            if now - written_at >= 1:
                self.node.write_health()
                written_at = now

    def check(self, elapsed: float) -> None:
        """End the process if a thread has set no mark for too long. `elapsed` is the number of seconds since the
        last check."""
        for watched in self.watched:
            mark = liveness.latest(watched.thread)
            if mark is not watched.mark:
                watched.mark, watched.idle = mark, 0.0
            elif mark is not None:
                watched.idle += elapsed
                if watched.idle > mark.timeout:
                    self._end(watched, mark)

    def _end(self, watched: WatchedThread, mark: liveness.Mark) -> None:
        thread = watched.thread
        stack = "the thread has ended"
        frame = sys._current_frames().get(thread.ident or 0)  # noqa: SLF001 - the one way to another thread's stack
        if frame and thread.is_alive():
            stack = "".join(traceback.format_stack(frame))
        text = "thread %s hangs in %r since %.1f s: ending this process, its supervisor starts it again\n%s"
        writer = threading.Thread(target=log.critical, args=(text, thread.name, mark.step, watched.idle, stack))
        writer.daemon = True
        writer.start()
        writer.join(LOG_TIMEOUT)
        self.end(EXIT_CODE)
