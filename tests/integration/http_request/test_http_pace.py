"""New HTTPS connections open at a pace, and a host is judged by its own time to answer."""

import asyncio
import time
from contextlib import closing

import pytest
from tls_hosts import get, serving, until

from app.outgoing import hosts, http_client, pace
from app.outgoing.exchange import RequestFailed


@pytest.fixture
def one_per_step(monkeypatch):
    monkeypatch.setattr(pace, "MIN_PER_SECOND", 0)


def test_a_burst_to_a_quick_host_reuses_its_connections(trusted, one_per_step):
    async def burst():
        async with serving(trusted) as host, http_client.Client() as client:
            await asyncio.gather(*(get(client, host.url) for _ in range(300)))
            return host

    host = asyncio.run(burst())
    assert len(host.requests) == 300
    assert host.connections < 100


@pytest.mark.slow
@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("http2", ["off", "on"])
def test_no_call_to_a_host_without_http2_waits_for_the_answer_to_another(trusted, configure, closes, http2):
    configure(PUNCTUAL_HTTP2=http2)

    async def bursts():
        async with serving(trusted, closes=closes) as host, http_client.Client() as client:
            for total in (20, 50):  # first the host is unknown, then it is known
                host.answer_after = total
                host.may_answer.clear()
                await asyncio.gather(*(get(client, host.url, timeout=30) for _ in range(total - len(host.requests))))
            return host.requests

    assert asyncio.run(bursts()) == ["HTTP/1.1"] * 50


@pytest.mark.parametrize(
    ("step_time", "answer_time", "waiting", "opens"),
    [(0.2, 0.1, 20, False), (0.001, 0.1, 20, True), (0.2, 2.0, 20, True), (0.2, 0.1, 500, True)],
    ids=["busy loop", "idle loop", "slow host", "long line"],
)
def test_a_busy_loop_opens_a_connection_only_if_calls_would_wait_for_long(step_time, answer_time, waiting, opens):
    async def step():
        host, paced = hosts.Host(), pace.Pace(lambda _: answer_time)
        for call in range(10):
            host.start_timing(call)
        host.turns.extend(asyncio.get_running_loop().create_future() for _ in range(waiting))
        paced._queue[host], paced._step_time = None, step_time
        paced._open(1)
        return waiting - len(host.turns)

    assert asyncio.run(step()) == opens


def test_a_host_that_hangs_in_its_handshakes_does_not_take_the_turns_of_another(trusted, one_per_step):
    async def calls():
        accepted = []
        silent = await asyncio.start_server(lambda _, writer: accepted.append(writer), "127.0.0.1", 0, backlog=1024)
        url = f"https://127.0.0.1:{silent.sockets[0].getsockname()[1]}/"
        async with silent, serving(trusted) as host, http_client.Client() as client:
            await get(client, host.url, headers={"Connection": "close"})  # caches the address
            hanging = [get(client, url) for _ in range(400)]
            await until(lambda: len(accepted) > 1)
            await get(client, host.url)
            count = len(accepted)
            for call in hanging:
                call.cancel()
            await asyncio.wait(hanging)
            await asyncio.sleep(0.1)
            for writer in accepted:
                writer.close()
            return count

    assert asyncio.run(calls()) < 300


@pytest.mark.slow
def test_the_wait_for_a_turn_does_not_count_towards_the_timeout_or_the_time_of_the_host(trusted, monkeypatch):
    step = pace.Pace._step
    monkeypatch.setattr(pace.Pace, "_step", lambda self, since: self._loop.call_later(2.5, step, self, since))

    async def call():
        async with serving(trusted) as host, http_client.Client() as client:
            started = get(client, host.url, timeout=2)
            await asyncio.sleep(2.2)
            return client.hosts.answer_time(host.name), (await started).status

    assert asyncio.run(call()) == (0, 200)


def test_calls_continue_at_once_if_the_first_connection_fails(trusted, offered_http2, monkeypatch):
    monkeypatch.setattr(pace, "FIRST_CONNECTION_TIMEOUT", 3600)

    async def calls():
        async with serving(trusted) as host:
            pass
        async with http_client.Client() as client, asyncio.timeout(30):
            return await asyncio.gather(*(get(client, host.url) for _ in range(3)), return_exceptions=True)

    assert [type(error) for error in asyncio.run(calls())] == [RequestFailed] * 3


def test_a_silent_host_is_slow_before_and_after_its_answer_until_it_is_forgotten(trusted, monkeypatch):
    monkeypatch.setattr(hosts, "IDLE_TIMEOUT", 0.2)

    async def call():
        async with serving(trusted, answer_after=2) as host:
            with closing(http_client.shared_client()) as client:
                started = get(client, host.url)
                await until(lambda: host.requests and http_client.answer_time(host.name) > 0.3)
                host.may_answer.set()
                await started
                assert http_client.answer_time(host.name) > 0.3
                assert http_client.answer_time("other.example") is None
                await until(lambda: http_client.answer_time(host.name) is None)

    asyncio.run(call())
    http_client._shared.clear()


def test_a_blocked_loop_does_not_make_a_host_slow(trusted):
    async def call():
        async with serving(trusted, answer_after=2) as host, http_client.Client() as client:
            started = get(client, host.url)
            await until(lambda: host.requests)
            host.may_answer.set()
            await asyncio.sleep(0)  # the host answers
            before = client.hosts.answer_time(host.name)
            time.sleep(1.2)  # noqa: ASYNC251
            while not started.done():
                assert client.hosts.answer_time(host.name) < before + 1
                await asyncio.sleep(0)
            assert client.hosts.answer_time(host.name) < before + 1

    asyncio.run(call())
