"""Bursts against a real nginx: no call fails, waits for the answer to another call, or arrives twice."""

import asyncio
import time
from contextlib import contextmanager

import pytest
from support.stores import fetched

from app.outgoing import http_client, route
from drill import nginx

pytestmark = [pytest.mark.service, pytest.mark.usefixtures("offered_http2")]

HOSTS = ("127.0.0.1", "127.0.0.2")


@pytest.fixture
def start(monkeypatch):
    fetched(nginx.root)

    @contextmanager
    def running(**options):
        with nginx.running(HOSTS, **options) as server:
            monkeypatch.setattr(route, "authorities", lambda: (str(server.certificate), None))
            yield server

    return running


def post(client, url, key, **headers):
    return client.send("POST", url, {"Idempotency-Key": key, **headers}, b"{}", timeout=120, allow_private=True)


def logged(server, count):
    deadline = time.monotonic() + 30
    while server.count() < count and time.monotonic() < deadline:
        time.sleep(0.02)
    time.sleep(0.2)  # time for a repeated call to appear
    return server.calls()


def burst(server, count, *, at_once, hosts=HOSTS[:1]):
    """Make calls of 100 ms, and check that each arrived once and got its own answer. Return nginx's log."""
    keys = [str(number) for number in range(count)]
    remaining = iter(keys)

    async def work(client):
        for key in remaining:
            response = await post(client, f"https://{hosts[int(key) % len(hosts)]}:{server.port}/100", key)
            assert (response.status, response.headers["x-key"]) == (200, key)

    async def calls():
        async with http_client.Client() as client:
            await asyncio.gather(*(work(client) for _ in range(at_once)))

    asyncio.run(calls())
    log = logged(server, count)
    assert sorted(call.key for call in log) == sorted(keys)
    return log


def test_a_burst_shares_one_connection_for_each_host(start):
    with start(http2=True) as server:
        log = burst(server, 200, at_once=100, hosts=HOSTS)
    assert {call.protocol for call in log} == {"HTTP/2.0"}
    assert len({call.connection for call in log}) < 10


@pytest.mark.parametrize(("requests", "at_once"), [(100, 1_000), (100, 70), (30, 500)])
def test_each_call_arrives_once_although_nginx_ends_its_http2_connections(start, requests, at_once):
    with start(http2=True, directives=f"keepalive_requests {requests};") as server:
        log = burst(server, 3 * at_once, at_once=at_once)
    assert len({call.connection for call in log if call.protocol == "HTTP/2.0"}) > 1


@pytest.mark.parametrize("directives", ["keepalive_requests 100;", "keepalive_timeout 0;"])
def test_each_call_arrives_once_although_nginx_ends_its_http1_connections(start, directives):
    with start(http2=False, directives=directives) as server:
        log = burst(server, 200, at_once=50)
    assert {call.protocol for call in log} == {"HTTP/1.1"}


@pytest.mark.parametrize(
    ("http2", "directives"), [(True, "keepalive_requests 100;"), (False, "keepalive_timeout 0;")], ids=["2", "1.1"]
)
def test_a_call_does_not_wait_for_the_answers_to_earlier_calls(start, http2, directives):
    async def calls(origin):
        async with http_client.Client() as client:
            slow = [asyncio.ensure_future(post(client, f"{origin}/100000", "slow")) for _ in range(120)]
            await asyncio.sleep(0)
            assert (await asyncio.wait_for(post(client, f"{origin}/001", "quick"), 30)).status == 200
            assert not any(call.done() for call in slow)
            for call in slow:
                call.cancel()
            await asyncio.wait(slow)

    with start(http2=http2, directives=directives) as server:
        asyncio.run(calls(f"https://{HOSTS[0]}:{server.port}"))


def test_a_response_is_the_same_with_both_versions(start, configure):
    async def call(url):
        async with http_client.Client() as client:
            response = await post(client, url, "key ")
        return response.status, response.body, response.headers["content-type"], response.headers["x-key"]

    with start(http2=True) as server:
        url = f"https://{HOSTS[0]}:{server.port}/001"
        with_http2 = asyncio.run(call(url))
        configure(PUNCTUAL_HTTP2="off")
        assert asyncio.run(call(url)) == with_http2 == (200, b"ok\n", "text/plain", "key")
        assert [call.protocol for call in logged(server, 2)] == ["HTTP/2.0", "HTTP/1.1"]
