"""HTTPS connections open before a burst, carry nothing until its calls, and cause no failed calls.

The loop's clock moves only when the handshakes have ended, so a stall of the machine changes nothing.
"""

import asyncio
import os
import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from limited_hosts import serving
from tls_hosts import get

from app.outgoing import early_connections, handle, hosts, http_client, route, spare_connections
from app.outgoing.early_connections import CHECK_LEAD, LEAD, MARGIN, Need
from app.outgoing.exchange import Request
from drill import nginx

SPARES = 8
LONG = 600
"""Seconds of a timeout that must not expire."""


class ManualLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.now = time.monotonic()
        super().__init__()

    def time(self):
        return self.now


@pytest.fixture
def run(monkeypatch):
    """Run a coroutine on a `ManualLoop`, and check that it leaves no spare connection and no socket."""
    monkeypatch.setattr(early_connections, "HANDSHAKE_TIMEOUT", LONG)
    monkeypatch.setattr(early_connections, "PROBE_TIMEOUT", LONG)
    monkeypatch.setattr(handle, "IDLE_TIMEOUT", LONG)
    monkeypatch.setattr(handle, "MAX_CONNECTION_AGE", LONG)
    monkeypatch.setattr(hosts, "IDLE_TIMEOUT", LONG)
    monkeypatch.setattr(spare_connections, "time", SimpleNamespace(monotonic=lambda: asyncio.get_running_loop().time()))

    async def with_client(coroutine):
        async with http_client.shared_client():
            try:
                return await coroutine
            finally:
                del http_client._shared[asyncio.get_running_loop()]

    def run(coroutine):
        before = sockets()
        with asyncio.Runner(loop_factory=ManualLoop) as runner:
            result = runner.run(with_client(coroutine))
        assert not spare_connections.unused
        assert sockets() <= before
        return result

    return run


def sockets():
    """Return the open sockets of this process. Only Linux lists them."""
    targets = set()
    for path in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            targets.add(os.readlink(path))  # noqa: PTH115
    return {each for each in targets if each.startswith("socket:")}


async def until(condition):
    """Run the loop while its clock only creeps, which the shortest timers of libcurl need."""
    loop, deadline = asyncio.get_running_loop(), time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        loop.now += 0.00002
        await asyncio.to_thread(time.sleep, 0.001)


async def finish(awaitable):
    future = asyncio.ensure_future(awaitable)
    await until(future.done)
    return future.result()


def need(url, calls=4 * SPARES, room=500, headers=None):
    return Need(Request.build("GET", url, headers or {}, b""), calls, room)


class Burst:
    """Provides connections to a host for a slot that is `LEAD` seconds away."""

    def __init__(self, host, url=None, *, allow_private=True):
        self.host, self.url = host, url or host.url
        self.loop, self.client = asyncio.get_running_loop(), http_client.shared_client()
        self.slot = self.loop.time() + LEAD
        providing = early_connections.provide([need(self.url)], 1000, self.slot, allow_private=allow_private)
        self.task = asyncio.create_task(providing)

    async def advance(self, offset=0):
        """Move the clock to so many seconds after the slot."""
        while self.loop.now < self.slot + offset:
            for _ in range(8):  # the timers fire, and their tasks start
                await asyncio.sleep(0)
            await until(self._is_settled)
            self.loop.now += 0.01

    def _is_settled(self):
        has_shaken_hands = len(self.host.received) >= self.host.open
        return has_shaken_hands and self.client.hosts._calls == self.host.hanging

    async def call(self, count, url=None):
        """Make calls at once, and return their bodies."""
        responses = await finish(
            asyncio.gather(*(get(self.client, url or self.url, timeout=LONG) for _ in range(count)))
        )
        return [each.body for each in responses]

    async def end(self):
        await self.advance(MARGIN + 0.1)
        await finish(self.task)


def test_the_probe_passes_with_this_libcurl(run):
    assert run(finish(early_connections.probe()))


@pytest.mark.parametrize(
    ("constant", "value"), [("IMPOSSIBLE_TIME", 1), ("MAX_TICKETS", 1)], ids=["request is sent", "tickets are seen"]
)
def test_the_probe_fails_before_its_timeout_if_libcurl_lacks_a_habit(run, monkeypatch, constant, value):
    monkeypatch.setattr(spare_connections, constant, value)
    assert not run(finish(early_connections.probe()))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2], ids=["TLS 1.3", "TLS 1.2"])
def test_nothing_is_sent_before_the_calls_and_they_use_the_early_connections(run, trusted, version):
    async def scenario():
        async with serving(trusted, version=version) as host:
            burst = Burst(host)
            await burst.advance()
            assert host.received == [b""] * (1 + SPARES)
            assert await burst.call(SPARES) == [b"ok"] * SPARES  # far shorter than MAX_TICKETS
            await burst.end()
            request = f"GET / HTTP/1.1\r\nHost: 127.0.0.1:{host.port}\r\n\r\n".encode()
            assert host.received == [b""] + [request] * SPARES  # the handles that connected add no header
            assert await burst.call(SPARES) == [b"ok"] * SPARES
            assert host.accepted == 1 + SPARES

    run(scenario())


@pytest.mark.thorough
def test_a_url_that_spells_the_host_differently_uses_an_early_connection(run, trusted, resolver):
    resolver[0]["127.1"] = [["127.0.0.1"]]

    async def scenario():
        async with serving(trusted) as host:
            burst = Burst(host)
            await burst.advance()
            assert await burst.call(1, f"https://127.1:{host.port}/") == [b"ok"]
            assert host.accepted == 1 + SPARES
            await burst.end()

    run(scenario())


@pytest.mark.parametrize("offset", [-1.0, 0.1 - LEAD], ids=["among the others", "on the first connection"])
def test_an_ordinary_call_before_the_slot_succeeds_and_so_does_the_burst(run, trusted, offset):
    async def scenario():
        async with serving(trusted) as host:
            burst = Burst(host)
            await burst.advance(offset)
            assert await burst.call(1) == [b"ok"]
            await burst.advance()
            assert await burst.call(3) == [b"ok"] * 3
            assert host.accepted == 1 + SPARES
            await burst.end()

    run(scenario())


def test_unused_connections_are_closed_after_the_slot(run, trusted):
    async def scenario():
        async with serving(trusted) as host:
            burst = Burst(host)
            await burst.advance()
            await burst.call(3)
            await burst.end()
            await until(lambda: host.open == 3)
            assert len(burst.client.hosts._hosts[f"127.0.0.1:{host.port}"].idle) == 3
            assert await burst.call(3) == [b"ok"] * 3

    run(scenario())


@pytest.mark.parametrize(
    ("offset", "limit"), [(-1.0, 100), (-1.0, 2), (0.1, 100)], ids=["opening", "in a handshake", "after the slot"]
)
def test_a_cancellation_closes_the_early_connections(run, trusted, offset, limit):
    async def scenario():
        async with serving(trusted, limit=limit, hangs=True) as host:
            burst = Burst(host)
            await burst.advance(offset)
            assert host.open
            burst.task.cancel()
            await until(lambda: burst.task.cancelled() and not host.open and not host.hanging)
            assert not burst.client.hosts._hosts[f"127.0.0.1:{host.port}"].idle  # or the next calls would not be paced

    run(scenario())


def planned(*needs, places=1000):
    return {request.receiver.host: count for request, count in early_connections.plan(needs, places)}


def test_only_https_hosts_with_many_calls_get_connections():
    closing = need("https://closing.example/", headers={"Connection": "close"})
    others = need("http://plain.example/"), need("https://few.example/", calls=15), closing
    assert planned(need("https://many.example/", calls=16), *others) == {"many.example": 4}


@pytest.mark.parametrize("setting", [{"PUNCTUAL_HTTP_PROXY": "http://127.0.0.1:1"}, {"PUNCTUAL_HTTP2": "on"}], ids=str)
def test_a_host_behind_a_proxy_or_with_http2_gets_no_connections(configure, setting):
    configure(**setting)
    assert not planned(need("https://a.example/"))


def test_the_connections_of_a_host_fit_into_its_room_with_the_first_one():
    needs = [need(f"https://room{room}.example/", calls=10_000, room=room) for room in (0, 4, 10, 5000)]
    assert planned(*needs) == {"room10.example": 9, "room5000.example": early_connections.MAX_PER_HOST}


def test_hosts_share_the_total_of_connections():
    large = [need(f"https://h{number}.example/", calls=10_000) for number in range(200)]
    shares = planned(need("https://small.example/", calls=20), *large[:2], places=25)
    assert shares == {"small.example": 5, "h0.example": 10, "h1.example": 10}
    assert sum(planned(*large).values()) == early_connections.MAX_TOTAL
    assert min(planned(*large).values()) == early_connections.MIN_PER_HOST
    assert not planned(*large, places=0)


def test_no_early_connection_goes_to_a_private_address(run, trusted):
    async def scenario():
        async with serving(trusted) as host:
            await Burst(host, allow_private=False).end()
            assert not host.accepted

    run(scenario())


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["[::1]", "two.example"])
def test_early_connections_work_with_ipv6_and_with_a_name_whose_first_address_refuses(
    run, tmp_path, monkeypatch, resolver, name
):
    nginx.make_certificate(tmp_path, ["::1,DNS:two.example"])
    monkeypatch.setattr(route, "authorities", lambda: (str(tmp_path / "certificate.pem"), None))
    resolver[0]["two.example"] = [["::1", "127.0.0.1"]]

    async def scenario():
        async with serving(tmp_path, address="::1" if name == "[::1]" else "127.0.0.1") as host:
            with socket.socket(socket.AF_INET6) as refusing:
                if name == "two.example":
                    refusing.bind(("::1", host.port))
                burst = Burst(host, f"https://{name}:{host.port}/")
                await burst.advance()
                assert await burst.call(SPARES) == [b"ok"] * SPARES
                assert host.accepted == 1 + SPARES
                await burst.end()

    run(scenario())


@pytest.mark.thorough
def test_a_host_with_a_bad_certificate_gets_only_one_handshake(run, trusted):
    (folder := trusted / "other").mkdir()
    nginx.make_certificate(folder, ["127.0.0.1"])

    async def scenario():
        async with serving(folder) as host:
            await Burst(host).end()
            assert (host.accepted, host.received) == (1, [])

    run(scenario())


@pytest.mark.parametrize(("limit", "hangs"), [(SPARES, True), (SPARES, False), (1, True), (1, False)])
def test_a_host_that_allows_few_connections_has_all_of_them_free_at_the_slot(run, trusted, limit, hangs):
    async def scenario():
        async with serving(trusted, limit=limit, hangs=hangs) as host:
            burst = Burst(host)
            await burst.advance()
            assert host.accepted > limit
            assert hangs or host.accepted == limit + 1
            await until(lambda: not host.open and not host.hanging)
            assert await burst.call(limit) == [b"ok"] * limit
            await burst.end()

    run(scenario())


@pytest.mark.parametrize(
    ("idle_timeout", "lingers", "version"),
    [
        (1.0, True, ssl.TLSVersion.TLSv1_3),
        (1.0, True, ssl.TLSVersion.TLSv1_2),
        (0.3, True, ssl.TLSVersion.TLSv1_3),
        *((seconds, False, ssl.TLSVersion.TLSv1_3) for seconds in (0.3, 1.0, 2.2, 2.4, 3.0)),
    ],
)
def test_no_call_gets_a_connection_that_the_host_closes_for_its_silence(run, trusted, idle_timeout, lingers, version):
    async def scenario():
        async with serving(trusted, idle_timeout=idle_timeout, lingers=lingers, version=version) as host:
            burst = Burst(host)
            await burst.advance()
            is_long_enough = idle_timeout > LEAD - CHECK_LEAD
            assert len(spare_connections.unused) == (SPARES if is_long_enough else 0)
            await burst.advance(MARGIN - 2 * CHECK_LEAD)
            await until(lambda: host.open == len(spare_connections.unused))
            assert await burst.call(SPARES) == [b"ok"] * SPARES
            await burst.end()

    run(scenario())
