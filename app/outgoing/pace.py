"""Opens encrypted connections only as fast as the event loop has time for them.

A handshake costs as much as ten calls. A loop that connects for each call gets slower, so more calls are in flight, and
these need more connections. Here a call waits until a connection is free, or until its turn to open one.
"""

import asyncio
import time
from collections.abc import Callable

from app.outgoing.hosts import Host

MIN_PER_SECOND = 50
"""New connections per second on a loop with long steps. Otherwise each step opens one, so an idle loop hardly waits."""

WAIT_IN_STEPS = 20
"""A host gets another connection if its calls would otherwise wait for more than this number of the loop's steps."""

MAX_WAIT = 2.0
"""Seconds that these steps count at most."""

HALF_LIFE = 0.1
"""Seconds after which a long step counts half, because a busy loop also has short ones."""

CHECK_INTERVAL = 0.005
"""Seconds between two checks while no host needs a connection."""

FIRST_CONNECTION_TIMEOUT = 1.0
"""Seconds for which calls wait for the first handshake with a host, which shows whether they can share a connection."""


class Pace:
    """The new connections of one event loop. Hosts take turns, and no turn waits for the handshake of another host."""

    def __init__(self, answer_time: Callable[[Host], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._answer_time = answer_time
        self._step_time = 0.0
        """The seconds of the longest recent step."""
        self._measured_at = time.monotonic()
        self._queue: dict[Host, None] = {}
        """The hosts with waiting calls, in the order of their turns."""

    async def wait(self, host: Host, *, offers_http2: bool) -> None:
        """Wait until a call can use an open connection, or may open one."""
        if not offers_http2:
            await self._wait_for_turn(host)
            return
        if host.first_connection is None:
            host.first_connection = asyncio.Event()
            await self._wait_for_turn(host)
            self._loop.call_later(FIRST_CONNECTION_TIMEOUT, host.first_connection.set)
            return
        await host.first_connection.wait()
        if not host.is_multiplexed:
            await self._wait_for_turn(host)

    async def _wait_for_turn(self, host: Host) -> None:
        if host.take_connection():
            return
        if not self._queue:
            self._loop.call_soon(self._step, time.monotonic())
        self._queue[host] = None
        turn = self._loop.create_future()
        host.turns.append(turn)
        await turn

    def _step(self, due_at: float) -> None:
        now = time.monotonic()
        faded = self._step_time * 0.5 ** ((now - self._measured_at) / HALF_LIFE)
        self._step_time, self._measured_at = max(faded, now - due_at), now
        if self._open(max(1, int((now - due_at) * MIN_PER_SECOND))):
            self._loop.call_soon(self._step, now)
        elif self._queue:
            self._loop.call_later(CHECK_INTERVAL, self._step, now + CHECK_INTERVAL)

    def _open(self, count: int) -> bool:
        """Let up to so many calls open a connection. Return whether further ones may need that at once."""
        declined = 0
        while count and declined < len(self._queue):
            host = next(iter(self._queue))
            del self._queue[host]
            if not self._needs_connection(host):
                declined += bool(host.turns)
            elif host.wake():
                count -= 1
            if host.turns:
                self._queue[host] = None
        return bool(self._queue) and not count

    def _needs_connection(self, host: Host) -> bool:
        """Return False if the calls wait for the loop rather than for the host, which a handshake would only worsen."""
        if not host.awaited:
            return True
        one_call = self._answer_time(host) + 2 * self._step_time
        wait = one_call * len(host.turns) / len(host.awaited)
        return wait > min(WAIT_IN_STEPS * self._step_time, MAX_WAIT)
