"""Passes work between the two threads that share Celery's worker.

The main thread alone uses the pool and forks. The broker thread alone uses the consumer's connections.
"""

import contextlib
import os
import select
import socket
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

Step = Callable[[], object]


class Steps:
    """Functions that one thread calls in order. It has no lock, because signal handlers add steps too.

    kombu's own `call_soon` keeps no order, and loses the other functions if one of them raises.
    """

    def __init__(self) -> None:
        self.waiting: deque[Step] = deque()
        self.is_woken = False
        self.pid: int | None = None

    def open(self, thread: threading.Thread) -> None:
        """Accept steps for a thread of this process."""
        self.reader, self.writer = socket.socketpair()
        self.reader.setblocking(False)  # noqa: FBT003 - has no keywords
        self.writer.setblocking(False)  # noqa: FBT003
        self.pid = os.getpid()
        self.thread = thread

    @property
    def is_elsewhere(self) -> bool:
        """Whether another thread of this process calls the steps. A forked process has no such thread."""
        return self.pid == os.getpid() and self.thread is not threading.current_thread()

    def add(self, step: Step) -> None:
        self.waiting.append(step)
        self.wake()

    def divert(self, function: Callable[..., object]) -> Callable[..., object]:
        """Return a function that other threads may call in place of this one. They do not wait for it."""

        def diverted(*args: Any, **kwargs: Any) -> object:
            if not self.is_elsewhere:
                return function(*args, **kwargs)
            self.add(partial(function, *args, **kwargs))
            return None

        return diverted

    def wake(self) -> None:
        if self.is_woken:
            return
        self.is_woken = True
        with contextlib.suppress(BlockingIOError):  # the unread bytes wake it too
            self.writer.send(b".")

    def wait(self, seconds: float) -> None:
        """Wait for a step, outside of an event loop."""
        poller = select.poll()
        poller.register(self.reader, select.POLLIN)
        poller.poll(seconds * 1000)

    def call_all(self) -> None:
        """Call the steps that wait now. Later ones get the next turn, so that they cannot starve the event loop."""
        with contextlib.suppress(BlockingIOError):
            self.reader.recv(4096)
        self.is_woken = False  # between the read and the count, or a step that is added meanwhile would wake nobody
        try:
            for _ in range(len(self.waiting)):
                self.waiting.popleft()()
        finally:
            if self.waiting:
                self.wake()


main_steps = Steps()
"""The work that waits for the main thread."""

broker_steps = Steps()
"""The work that waits for the broker thread. During an outage, it waits for the next connection."""
