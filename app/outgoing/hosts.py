"""The state of each host that a client calls: its time to answer, its version of HTTP, and its unused connections."""

import asyncio
import heapq
import math
import time
from collections import deque
from collections.abc import Callable

IDLE_TIMEOUT = 3
"""Seconds for which an idle connection is reused. Most servers close idle connections after 5 s or more, and a request
that arrives at that moment is lost."""

MAX_CONNECTION_AGE = 60
"""Seconds after which a connection gets no further call, because only a new one follows a changed DNS record."""

HTTP1_TIME = 60.0
"""Seconds for which a host is not offered HTTP/2 after it has declined it, or after a call has failed with it."""

CHECK_INTERVAL = 0.1
"""Seconds between two checks for answers. A host's time to answer is too low by at most this, on an idle loop."""


class Host:
    """A host and port. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self.calls = 0
        self.expires_at = math.inf
        self.awaited: dict[object, float] = {}
        """Since when each call has been waiting for the host, oldest first."""
        self.last_answer_time = 0.0
        self.is_multiplexed = False
        """Whether its latest request used HTTP/2, so that further calls can share the connection."""
        self.http1_until = -math.inf
        self.first_connection: asyncio.Event | None = None
        """Is set when the version of HTTP is known, or when the other calls must no longer wait for it."""
        self.idle: deque[float] = deque()
        """When each unused connection was last used. It is an estimate, because libcurl owns the connections."""
        self.opened: list[float] = []
        """A heap of the times at which the reusable connections were opened."""
        self.turns: deque[asyncio.Future[None]] = deque()
        """The calls that wait for a connection."""

    def start_timing(self, call: object) -> None:
        """Count the time of a call from now on."""
        self.awaited.pop(call, None)  # keeps the order
        self.awaited[call] = time.monotonic()

    def note_version(self, *, is_http2: bool) -> None:
        """Note the version of a request that was permitted to use HTTP/2."""
        if not is_http2:
            self.avoid_http2()
        elif not self.is_multiplexed and time.monotonic() >= self.http1_until:
            self.is_multiplexed = True
            while self.wake():
                pass
        if self.first_connection is not None:
            self.first_connection.set()

    def avoid_http2(self) -> None:
        self.is_multiplexed = False
        self.http1_until = time.monotonic() + HTTP1_TIME

    def take_connection(self) -> bool:
        """Reserve an unused connection. Return False if there is none."""
        while self.idle and self._forget_expired():
            self.idle.popleft()
        if self.idle and self.idle.pop() > time.monotonic() - IDLE_TIMEOUT:
            return True
        self.idle.clear()  # the others are older
        return False

    def release_connection(self, opened_at: float | None = None) -> None:
        """Offer a connection to the next call. Pass `opened_at` after the first call of a connection."""
        if opened_at is not None:
            heapq.heappush(self.opened, opened_at)
        if not self._forget_expired() and not self.wake():
            self.idle.append(time.monotonic())

    def _forget_expired(self) -> bool:
        """Forget one connection that is too old, so that its replacement is paced. Return False if there is none."""
        if not self.opened or self.opened[0] > time.monotonic() - MAX_CONNECTION_AGE:
            return False
        heapq.heappop(self.opened)
        return True

    def wake(self) -> bool:
        """Let the next waiting call start. Return False if there is none."""
        while self.turns:
            turn = self.turns.popleft()
            if not turn.cancelled():
                turn.set_result(None)
                return True
        return False


class Hosts:
    """The hosts of one event loop, by `messages.authority`. A host is forgotten when its connections have expired.

    A busy loop reads answers late, so libcurl's times would make a quick host look slow. Here a call counts as
    unanswered only until the latest check that found no answer.
    """

    def __init__(self, read_answers: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._read_answers = read_answers
        self._hosts: dict[str, Host] = {}
        self._calls = 0
        self._checked_at = self._prune_at = -math.inf
        self._timer: asyncio.TimerHandle | None = None

    def enter(self, name: str) -> Host:
        """Return the host for a call, which must end with `leave`."""
        host = self._find(name)
        if host is None:
            self._prune()
            host = self._hosts[name] = Host()
        host.calls += 1
        host.expires_at = math.inf
        self._calls += 1
        if self._timer is None:
            self._timer = self._loop.call_later(CHECK_INTERVAL, self._check)
        return host

    def leave(self, host: Host, call: object) -> None:
        if call in host.awaited:
            host.last_answer_time = max(0.0, self._checked_at - host.awaited.pop(call))
        if host.first_connection is not None:  # its handshake may have failed
            host.first_connection.set()
        self._calls -= 1
        host.calls -= 1
        if not host.calls:
            host.expires_at = max(time.monotonic() + IDLE_TIMEOUT, host.http1_until)

    def answer_time(self, name: str) -> float | None:
        """Return the seconds that a host took for its latest call, or has taken for its oldest one if that is more.

        Return None for an unknown host.
        """
        host = self._find(name)
        return None if host is None else self.time_of(host)

    def time_of(self, host: Host) -> float:
        oldest = next(iter(host.awaited.values()), math.inf)
        return max(host.last_answer_time, self._checked_at - oldest)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _find(self, name: str) -> Host | None:
        host = self._hosts.get(name)
        if host is None or host.expires_at < time.monotonic():
            return None
        return host

    def _prune(self) -> None:
        now = time.monotonic()
        if now >= self._prune_at:
            self._prune_at = now + IDLE_TIMEOUT
            self._hosts = {name: host for name, host in self._hosts.items() if host.expires_at >= now}

    def _check(self) -> None:
        self._timer = None
        if not self._calls:
            return
        self._timer = self._loop.call_later(CHECK_INTERVAL, self._check)
        now = time.monotonic()
        self._read_answers()
        # the calls that were just answered continue first, so that they leave with the time of the previous check
        self._loop.call_soon(self._note_check, now)

    def _note_check(self, started_at: float) -> None:
        self._checked_at = started_at
