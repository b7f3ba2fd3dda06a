"""Opens the HTTPS connections of a burst shortly before its slot. A handshake costs as much as ten calls.

If a host refuses, delays or closes one of them, all its others are closed, and its calls connect at the slot.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from app import settings
from app.outgoing import http_client, safe_http
from app.outgoing.exchange import Request, RequestFailed
from app.outgoing.spare_connections import Spare

LEAD, CHECK_LEAD = 2.4, 0.05
"""Seconds before the slot at which the first connection is opened, and at which all are checked."""

MARGIN = 0.5
"""A host's first connection is so many seconds older than the others. These stay usable for as long after the check.

The first one is never used, but shows that the host keeps a silent connection for so long. Otherwise the host might
close one just as its request arrives."""

HANDSHAKE_TIMEOUT = 1.0

LAST_HANDSHAKE_SLACK = 0.2
"""The last handshake may take so many seconds longer than the quickest one, and still end before the check."""

PROBE_TIMEOUT = 10.0
"""Seconds that suffice on an overloaded machine."""

CALLS_PER_CONNECTION, MIN_PER_HOST = 4, 4
"""A host gets a connection for every so many calls, unless that makes too few."""

MAX_PER_HOST, MAX_TOTAL = 16, 500
"""The most connections of one event loop. Its calls open further ones at the usual pace. With more for one host, more
calls would fail if that host limits its concurrent requests, which no handshake shows."""

FAILURES = (RequestFailed, OSError, safe_http.AddressRefused)


class Need(NamedTuple):
    """The calls of a burst to one host."""

    request: Request
    """Any of them."""
    calls: int
    room: int
    """How many of them may run at once."""


async def provide(needs: Iterable[Need], places: int, due_at: float, *, allow_private: bool) -> None:
    """Open connections for at most `places` calls, which start at this time of the loop. Close the unused ones.

    `probe` must have passed.
    """
    planned = plan(needs, places)
    await asyncio.gather(*(_serve(*each, due_at - CHECK_LEAD, allow_private=allow_private) for each in planned))


def plan(needs: Iterable[Need], places: int) -> Iterator[tuple[Request, int]]:
    """Yield the number of connections for each host. The hosts share the places evenly, as their calls will."""
    wanted = [
        (each.request, min(each.calls // CALLS_PER_CONNECTION, each.room - 1, MAX_PER_HOST))
        for each in needs
        if _may_connect(each.request)
    ]
    left = min(places, MAX_TOTAL)
    wanted.sort(key=lambda each: each[1], reverse=True)
    wanted = [each for each in wanted if each[1] >= MIN_PER_HOST][: left // MIN_PER_HOST]
    while wanted:
        share = left // len(wanted)
        request, count = wanted.pop()
        left -= min(count, share)
        yield request, min(count, share)


def _may_connect(request: Request) -> bool:
    """Return whether a request needs a handshake, and could use any connection to its host. HTTP/2 needs only one."""
    url, name, port = request.receiver
    is_special = request.proxy is not None or request.ends_connection or settings.load().offers_http2(name, port)
    return url.startswith("https:") and not is_special


async def _serve(request: Request, count: int, check_at: float, *, allow_private: bool) -> None:
    loop, client = asyncio.get_running_loop(), http_client.shared_client()
    if check_at - loop.time() < 1.5 * MARGIN:
        return
    opened: list[Spare] = []
    try:
        if not await _open(request, count, check_at, opened, allow_private=allow_private):
            return
        await asyncio.sleep(check_at - loop.time())
        spares = [each for each in opened if each.is_unused]
        if any(each.was_closed for each in spares):
            return
        _close(each for each in spares if each.opened_at < spares[0].opened_at + MARGIN)
        host = client.hosts.enter(request.authority)
        client.hosts.leave(host, None)
        for each in filter(lambda each: each.is_unused, spares):
            host.release_connection(each.opened_at)
        try:
            await asyncio.sleep(MARGIN)
        finally:
            for _ in filter(lambda each: each.is_unused, spares):
                host.take_connection()
    finally:
        _close(opened)


def _close(spares: Iterable[Spare]) -> None:
    for each in spares:
        each.close()


async def _open(request: Request, count: int, end: float, opened: list[Spare], *, allow_private: bool) -> bool:
    """Open the first connection, and then so many more at even intervals. Return False as soon as one fails."""
    loop, client = asyncio.get_running_loop(), http_client.shared_client()
    durations: list[float] = []

    async def connect() -> None:
        started_at = loop.time()
        await client.connect(request, opened, timeout=HANDSHAKE_TIMEOUT, allow_private=allow_private)
        durations.append(loop.time() - started_at)

    has_failed = False
    try:
        # an unfinished handshake is a failure too, because a host at its limit may leave further ones hanging
        async with asyncio.timeout_at(end), asyncio.TaskGroup() as handshakes:
            await connect()
            await asyncio.sleep(MARGIN)
            for left in range(count, 0, -1):
                time_left = end - LAST_HANDSHAKE_SLACK - min(durations) - loop.time()
                if time_left < 0:
                    break
                handshakes.create_task(connect())
                await asyncio.sleep(time_left / (left + 1))
    except* FAILURES:
        has_failed = True
    return not has_failed


class _ProbeReceiver(asyncio.Protocol):
    """Starts its response before the request, as a stand-in for session tickets. Ends it after the request."""

    def __init__(self, accepted: asyncio.Event, stack: contextlib.ExitStack) -> None:
        self.accepted, self.stack = accepted, stack

    def connection_made(self, transport: Any) -> None:
        self.transport = self.stack.enter_context(contextlib.closing(transport))
        transport.write(b"HTTP/1.1 204 No Content\r\n")
        self.accepted.set()

    def data_received(self, _data: bytes) -> None:
        self.transport.write(b"\r\n")
        self.transport.close()


async def probe() -> bool:
    """Return whether libcurl has the habits of `spare_connections`, by trying them on a socket of this process."""
    loop, accepted = asyncio.get_running_loop(), asyncio.Event()
    opened: list[Spare] = []
    with contextlib.suppress(*FAILURES), contextlib.ExitStack() as stack:
        stack.callback(_close, opened)
        server = await loop.create_server(lambda: _ProbeReceiver(accepted, stack), "127.0.0.1", 0)
        stack.callback(server.close)
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        request = Request.build("GET", url, {}, b"")._replace(proxy=None)
        async with http_client.Client() as client, asyncio.timeout(PROBE_TIMEOUT):
            await client.connect(request, opened, timeout=PROBE_TIMEOUT, allow_private=True)
            await accepted.wait()
            response = await client.perform(request, timeout=PROBE_TIMEOUT, allow_private=True)
            return response.is_success and any(not each.is_unused for each in opened)
    return False
