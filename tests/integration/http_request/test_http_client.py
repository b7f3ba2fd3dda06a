"""The HTTP client against real sockets: framing, reuse of connections, hosts in URLs, and name lookups."""

import asyncio
import contextlib
import gc
import socket
import sys
import threading
import time
from types import SimpleNamespace

import pycurl
import pytest
from support.stores import poll

from app.outgoing import exchange, handle, http_client, safe_http

pytestmark = pytest.mark.usefixtures("migrated")

SILENT = 30


async def respond(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    await writer.drain()
    writer.close()


def get(client, url, timeout=5):
    return client.send("GET", safe_http.parse(url), {}, timeout=timeout, allow_private=True)


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
@pytest.mark.parametrize("host", ["[::1]", "[0:0:0:0:0:0:0:1]"])
def test_an_ipv6_address_in_a_url_is_called(host):
    async def call():
        async with await asyncio.start_server(respond, "::1", 0) as server, http_client.Client() as client:
            return await get(client, f"http://{host}:{server.sockets[0].getsockname()[1]}/")

    assert asyncio.run(call()).status == 200


class LoopLikeUvloop(asyncio.SelectorEventLoop):
    """A user's module may install uvloop, whose timers can only be cancelled."""

    def call_at(self, *args, **kwargs):
        return SimpleNamespace(cancel=super().call_at(*args, **kwargs).cancel, _source_traceback=None)


def test_requests_run_on_other_event_loops():
    async def call():
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, http_client.Client() as client:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            return await asyncio.gather(*[get(client, url) for _ in range(5)])

    with asyncio.Runner(loop_factory=LoopLikeUvloop) as runner:
        assert {each.status for each in runner.run(call())} == {200}


def test_silent_name_servers_do_not_delay_calls_to_other_hosts(monkeypatch):
    look_up, answered = socket.getaddrinfo, threading.Event()

    def answer(host, *args, **kwargs):
        if host.endswith(".silent.example"):
            answered.wait(20)
        return look_up("127.0.0.1", *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", answer)

    async def call():
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, http_client.Client() as client:
            port = server.sockets[0].getsockname()[1]
            urls = [f"http://{number}.silent.example:{port}/" for number in range(SILENT)]
            waiting = [asyncio.create_task(get(client, url, timeout=15)) for url in urls]
            await asyncio.sleep(0)  # lets both calls begin
            started_at = time.monotonic()
            response = await get(client, f"http://healthy.example:{port}/")
            duration = time.monotonic() - started_at
            assert not any(task.done() for task in waiting)
            answered.set()
            assert {each.status for each in await asyncio.gather(*waiting)} == {200}
            return response, duration

    response, duration = asyncio.run(call())
    assert response.status == 200
    assert duration < 5


async def answer_requests(reader, writer, requests):
    """Answer each request of a connection, and add a list of its requests to `requests`."""
    requests.append([])
    with contextlib.closing(writer):
        while head := await reader.readline():
            requests[-1].append(head)
            length = 0
            while (line := await reader.readline()).strip():
                name, _, value = line.lower().partition(b":")
                length = int(value) if name == b"content-length" else length
            await reader.readexactly(length)
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            await writer.drain()


def send_twice(headers, host="127.0.0.1"):
    """Send two requests, only the first with `headers`. Return the requests that the server read per connection."""
    requests = []

    async def call():
        server = await asyncio.start_server(lambda *streams: answer_requests(*streams, requests), "127.0.0.1", 0)
        async with server, http_client.Client() as client:
            url = safe_http.parse(f"http://{host}:{server.sockets[0].getsockname()[1]}/")
            for each in (headers, {}):
                await client.send("POST", url, each, b"GET /smuggled HTTP/1.1", timeout=5, allow_private=True)

    asyncio.run(call())
    return requests


@pytest.mark.parametrize("name", ["Content-Length", "content-length", "Transfer-Encoding", "TRANSFER-ENCODING"])
def test_a_header_cannot_change_where_the_server_expects_the_end_of_the_body(name):
    with pytest.raises(ValueError, match=f"must not contain {name}"):
        send_twice({name: "0"})


def test_a_connection_is_reused_unless_a_header_forbids_it():
    assert send_twice({}) == [[b"POST / HTTP/1.1\r\n"] * 2]
    assert send_twice({"connection": "close"}) == [[b"POST / HTTP/1.1\r\n"]] * 2


def test_a_host_with_special_letters_is_looked_up_in_its_ascii_form(monkeypatch):
    look_up, hosts = socket.getaddrinfo, []

    def answer(host, *args, **kwargs):
        hosts.append(host)
        return look_up("127.0.0.1", *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    assert len(send_twice({}, host="bücher.example")[0]) == 2
    assert "xn--bcher-kva.example" in hosts


@pytest.mark.parametrize(("host", "needs_thread"), [("name.example", True), ("127.0.0.1", False)])
def test_a_lookup_does_not_make_the_loop_wait_for_a_thread_to_start(monkeypatch, host, needs_thread):
    look_up, threads = socket.getaddrinfo, set()

    def answer(_, *args, **kwargs):
        threads.add(threading.get_ident())
        return look_up("127.0.0.1", *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("this waits until the thread runs"))
    assert len(send_twice({}, host=host)[0]) == 2
    assert (threads != {threading.get_ident()}) is needs_thread


def test_a_lookup_that_fails_after_its_request_timed_out_logs_nothing(monkeypatch):
    ended, logged, threads = threading.Event(), [], []

    def fail(*_, **__):
        threads.append(threading.get_ident())
        ended.wait(5)
        raise socket.gaierror("no such host")

    monkeypatch.setattr(socket, "getaddrinfo", fail)

    async def call():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
        async with http_client.Client() as client:
            with pytest.raises(TimeoutError):
                await get(client, "http://name.example/", timeout=0.01)
            [(_, lookup)] = client._addresses.values()
            ended.set()
            await asyncio.wait([lookup])

    asyncio.run(call())
    # the thread keeps the exception, which asyncio logs when the exception is deleted
    poll(lambda: threads[0] not in sys._current_frames())
    gc.collect()
    assert logged == []


def test_a_long_body_is_read_to_its_end_but_only_its_start_is_stored():
    size, received = 3 * handle.MAX_STORED_BODY, []

    async def answer(reader, writer):
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size + bytes(size))
            await writer.drain()

    async def call():
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server, http_client.Client() as client:
            url = safe_http.parse(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
            return await client.send("GET", url, {}, timeout=5, allow_private=True, on_body=received.append)

    assert len(asyncio.run(call()).body) == handle.MAX_STORED_BODY
    assert sum(map(len, received)) == size


def test_a_failed_request_leaves_the_memory_without_the_garbage_collector():
    async def call():
        async with http_client.Client() as client:
            with socket.create_server(("127.0.0.1", 0)) as closed:
                port = closed.getsockname()[1]
            with contextlib.suppress(exchange.RequestFailed):  # `pytest.raises` would keep the exception
                await get(client, f"http://127.0.0.1:{port}/")
            await asyncio.sleep(0)  # until then, the loop keeps the exception that it has just raised
            return handles()

    def handles():
        return {id(each): each for each in gc.get_objects() if isinstance(each, pycurl.Curl)}

    gc.collect()
    of_earlier_tests = handles()
    gc.disable()
    try:
        assert asyncio.run(call()) == of_earlier_tests
    finally:
        gc.enable()


def test_the_client_of_a_closed_loop_is_closed_by_the_next_one():
    async def call():
        client = http_client.shared_client()
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            await get(client, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
        return client

    clients = [asyncio.run(call()) for _ in range(3)]
    assert list(http_client._shared.values()) == clients[-1:]
    assert clients[0]._transfers._sockets.closed
