"""The messages that wait for a pool process. Nothing is claimed or passed to the pool unless a process is free."""

import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from celery.worker import state

from app.dispatch.places import PoolBounds, PoolPlaces
from app.messages import DEFAULT_PRIORITY, SYSTEM_PREFIX, LineKey


def line_of(request: Any) -> LineKey:
    """Return the line of a message. The ordinary calls of a target count as one line."""
    if hasattr(request, "keys"):
        line: LineKey = request.keys[0].line
        return line
    return LineKey("", request.name, "", DEFAULT_PRIORITY)


def _is_own_call(request: Any) -> bool:
    return request.name.startswith(SYSTEM_PREFIX) and not hasattr(request, "keys")


class Intake:
    """Shared by Celery's main thread, which starts jobs and calls, and the thread of the sweep, which claims runs."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.count_processes: Callable[[], int] = lambda: 0
        """Returns the pool processes that accept work. There are none while the worker stops."""
        self.messages: deque[Any] = deque()
        """Messages with unclaimed runs. The thread of the sweep removes them, unless they return to the broker."""
        self.calls: deque[Any] = deque()
        """Ordinary Celery calls, which need no claim."""
        self.backlog: Mapping[LineKey, int] = {}
        """The processes that each line in PostgreSQL could use, if the worker is behind."""
        self.bounds: PoolBounds | None = None
        """Is set by the autoscaler. A pool of a fixed size has none."""
        self.can_claim = True
        """Whether PostgreSQL has answered the last statement."""
        self.is_draining = False
        self.is_turn_of_calls = True
        self.reserved: list[LineKey] = []
        """The line of each process for the claim that is in flight, or for a job that has not started yet."""
        self.placed: dict[Any, float] = {}
        """When each message got its process, on the monotonic clock. It is replaced, but never changed."""
        self.wakes_sweep = threading.Event()

    @property
    def has_waiting_runs(self) -> bool:
        return self.can_claim and bool(self.messages or self.backlog)

    def busy(self) -> list[Any]:
        """Return the messages that have a process, even if it has not accepted them yet."""
        return [request for request in self.placed if request in state.reserved_requests]

    def free(self) -> int:
        return max(0, self.count_processes() - len(self.reserved) - len(self.busy()))

    def needed(self) -> tuple[int, str | None]:
        """Return the processes for all work that has a place, and the bottleneck if other work gets none."""
        with self.lock:
            busy, calls = self.busy(), tuple(self.calls)
            count = len(self.reserved) + sum(not _is_own_call(each) for each in busy)
            # calls for Punctual itself only wait for PostgreSQL, so together they need one process
            count += any(_is_own_call(each) for each in (*busy, *calls))
            wanted = self._waiting_runs() + Counter(line_of(each) for each in calls if not _is_own_call(each))
            given, bottleneck = self._assign(wanted)
        return count + len(given), bottleneck if len(given) < wanted.total() else None

    def reserve(self, wanted: Mapping[LineKey, int]) -> list[LineKey]:
        """Keep free processes for a claim. Return the line of each, and call `place` for them later."""
        with self.lock:
            lines, _ = self._assign(wanted, 0 if self.is_draining else self.free())
            self.reserved += lines
            self.is_turn_of_calls |= bool(lines)
            return lines

    def place(self, requests: Iterable[Any], reserved: Sequence[LineKey]) -> None:
        """Give reserved processes to these messages, and free the others."""
        with self.lock:
            self._add(requests)
            for line in reserved:
                self.reserved.remove(line)

    def next_call(self) -> Any:
        """Return an ordinary call that may start now, or None. Calls and runs take turns if both may start."""
        with self.lock:
            if self.is_draining or not self.calls or not self.free():
                return None
            if not self.is_turn_of_calls and self._has_place(self._waiting_runs()):
                return None
            refused = set()
            for call in tuple(self.calls):
                if call.name not in refused and (_is_own_call(call) or self._has_place({line_of(call): 1})):
                    self.is_turn_of_calls = False
                    self.calls.remove(call)
                    self._add([call])
                    return call
                refused.add(call.name)
            return None

    def _add(self, requests: Iterable[Any]) -> None:
        remaining = {request: self.placed[request] for request in self.busy()}
        self.placed = remaining | dict.fromkeys(requests, time.monotonic())

    def _waiting_runs(self) -> Counter[LineKey]:
        """Return the processes that the unclaimed runs of each line could use now."""
        if not self.can_claim:
            return Counter()
        named = Counter(line_of(request) for request in tuple(self.messages))
        return named | (Counter(self.backlog) - Counter(self.reserved))

    def _has_place(self, wanted: Mapping[LineKey, int]) -> bool:
        lines, _ = self._assign(wanted, 1)
        return bool(lines)

    def _assign(self, wanted: Mapping[LineKey, int], most: float = math.inf) -> tuple[list[LineKey], str | None]:
        """Return the line of each further place, and what would limit their number."""
        if not wanted or not most:
            return [], None
        now = time.monotonic()
        busy = [(line_of(each), self.placed[each]) for each in self.busy() if not _is_own_call(each)]
        busy += [(line, now) for line in self.reserved]
        size = self.count_processes()
        places = PoolPlaces(self.bounds or PoolBounds(minimum=size, maximum=size), busy, now)
        given = places.assign(wanted, now, most=most)
        return [line for line, own in given.items() for _ in own], places.bottleneck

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
