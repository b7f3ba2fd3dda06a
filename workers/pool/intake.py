"""The messages that wait for a pool process. Nothing is claimed or passed to the pool unless a process is free."""

import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from celery.worker import state

from app.messages import SYSTEM_PREFIX


class Intake:
    """Shared by Celery's main thread, which starts jobs and calls, and the thread of the sweep, which claims runs."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.count_processes: Callable[[], int] = lambda: 0
        """Returns the pool processes that accept work. There are none while the worker reconnects or stops."""
        self.messages: deque[Any] = deque()
        """Messages with unclaimed runs. Only the thread of the sweep removes them, until the worker drains or stops."""
        self.calls: deque[Any] = deque()
        """Ordinary Celery calls, which need no claim."""
        self.backlog = 0
        """The processes that the runs in PostgreSQL could use, if the worker is behind."""
        self.backlog_targets: set[str] = set()
        self.can_claim = True
        """Whether PostgreSQL has answered the last statement."""
        self.is_draining = False
        self.is_turn_of_calls = True
        self.reserved = 0
        """The processes for the claim that is in flight, and for jobs that the main thread has not started yet."""
        self.placed: set[Any] = set()
        self.wakes_sweep = threading.Event()

    @property
    def waiting_runs(self) -> int:
        """The processes that unclaimed runs could use now."""
        return max(len(self.messages), self.backlog) if self.can_claim else 0

    def busy(self) -> list[Any]:
        """Return the messages that have a process, even if it has not accepted them yet."""
        return [request for request in tuple(self.placed) if request in state.reserved_requests]

    def needed(self) -> int:
        """Return the processes that this worker could use."""
        held = [*self.busy(), *self.calls]
        # calls for Punctual itself only wait for PostgreSQL, so together they need one process
        own_calls: int = sum(each.name.startswith(SYSTEM_PREFIX) and not hasattr(each, "job") for each in held)
        return len(held) - own_calls + min(own_calls, 1) + max(self.reserved, self.waiting_runs)

    def count_unserved(self) -> int:
        """Return the number of targets that have a backlog, but no process."""
        return len(self.backlog_targets - {request.name for request in self.busy()})

    def free(self) -> int:
        return max(0, self.count_processes() - self.reserved - len(self.busy()))

    def reserve(self, wanted: int) -> int:
        """Keep up to so many free processes for a claim. Return their number, and call `place` for them later."""
        with self.lock:
            places = 0 if self.is_draining else min(wanted, self.free())
            self.reserved += places
            self.is_turn_of_calls |= places > 0
            return places

    def place(self, requests: Iterable[Any], reserved: int) -> None:
        """Give reserved processes to these messages, and free the others."""
        with self.lock:
            self.placed = {*self.busy(), *requests}
            self.reserved -= reserved

    def next_call(self) -> Any:
        """Return an ordinary call that may start now, or None. Calls and runs take turns if both wait."""
        with self.lock:
            if self.is_draining:
                return None
            if not (self.calls and (self.is_turn_of_calls or not self.waiting_runs) and self.free()):
                return None
            self.is_turn_of_calls = False
            self.placed = {*self.busy(), self.calls[0]}
            return self.calls.popleft()

    def take(self, is_wanted: Callable[[Any], bool]) -> list[Any]:
        """Remove and return the chosen messages."""
        with self.lock:
            taken = [request for request in tuple(self.messages) if is_wanted(request)]
            for request in taken:
                self.messages.remove(request)
            return taken

    def drain(self) -> None:
        """Give no process to further runs and calls. A claim that is in flight keeps its processes."""
        with self.lock:
            self.is_draining = True

    def take_waiting(self) -> list[Any]:
        """Remove and return all messages and calls."""
        with self.lock:
            taken = [*self.messages, *self.calls]
            self.messages.clear()
            self.calls.clear()
            return taken

    def close(self) -> None:
        """Forget the messages, because they return to the broker."""
        with self.lock:
            self.count_processes = lambda: 0
            self.messages.clear()
            self.calls.clear()


intake = Intake()
"""The waiting messages of this worker."""
