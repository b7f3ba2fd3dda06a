"""Opens encrypted connections only as fast as the event loop has time for them.

A handshake costs as much as ten calls. A loop that connects for each call gets slower, so more calls are in flight, and
these need more connections. Here a call waits until a connection is free, or until its turn to open one.
"""

import asyncio
import time

from app.outgoing.hosts import Host

MIN_PER_SECOND = 50
"""New connections per second on a loop with long steps. Otherwise each step opens one, so an idle loop hardly waits."""

FIRST_CONNECTION_TIMEOUT = 1.0
"""Seconds for which calls wait for the first handshake with a host, which shows whether they can share a connection."""


class Pace:
    """The new connections of one event loop. Hosts take turns, and no turn waits for the handshake of another host."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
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

    def _step(self, previous_at: float) -> None:
        now = time.monotonic()
        count = max(1, int((now - previous_at) * MIN_PER_SECOND))
        while self._queue and count:
            host = next(iter(self._queue))
            del self._queue[host]
            if host.wake():
                count -= 1
            if host.turns:
                self._queue[host] = None
        if self._queue:
            self._loop.call_soon(self._step, now)
