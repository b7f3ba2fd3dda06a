"""The `timeout` of the clients, against servers that hang, trickle or ask for pauses."""

import asyncio
import contextlib
import socketserver
import threading
import time
import uuid

import pytest

import punctual.testing
from punctual.client import AsyncClient, Client
from punctual.errors import Misconfigured, Rejected, Unreachable

TASK = {"target": "debug.echo", "schedule": {"type": "once", "in": 600}}
ID = str(uuid.uuid4())
ENDED = f'{{"id": "{ID}", "state": "succeeded", "attempt": 1}}'.encode()
LONG = 30
"""Seconds that no call may take, even on a machine that stalls. Without a timeout, the calls here take 45 s or more."""


def response(body=ENDED, status="200 OK", headers=""):
    return f"HTTP/1.1 {status}\r\n{headers}Connection: close\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


@pytest.fixture
def serve():
    """Start a server that sends the chunks of `answer(request_line)`, and then hangs. Return its URL and requests."""
    has_ended = threading.Event()
    stack = contextlib.ExitStack()

    def start(answer):
        requests = []

        class Handler(socketserver.BaseRequestHandler):
            def handle(self):
                requests.append(self.request.recv(65536).decode().partition(" HTTP/")[0])
                with contextlib.suppress(OSError):
                    for chunk in answer(requests[-1]):
                        self.request.sendall(chunk)
                        if has_ended.is_set():
                            break
                has_ended.wait()

        class Server(socketserver.ThreadingTCPServer):
            request_queue_size = 100

        server = stack.enter_context(Server(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_address[1]}", requests

    with stack:
        yield start
        has_ended.set()


def hang(_request):
    return ()


def trickle(start):
    def answer(_request):
        yield start
        for _ in range(2000):
            time.sleep(0.03)
            yield b"x"

    return answer


@pytest.mark.parametrize(
    "answer",
    [hang, trickle(b"HTTP/1.1 200 OK\r\nServer: "), trickle(b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n")],
    ids=["hangs", "trickles headers", "trickles a body"],
)
def test_a_call_ends_at_its_timeout(serve, answer):
    url, _ = serve(answer)
    started = time.monotonic()
    with Client(url, "key", timeout=0.2) as client:
        with pytest.raises(Unreachable, match=r"timeout of 0\.2 s\. The task or change may have been saved all the"):
            client.put_task("tea", TASK)
        with pytest.raises(Unreachable, match=r"timeout of 0\.2 s\.$"):
            list(client.lines("/tasks/export", {}))
    assert 0.4 <= time.monotonic() - started < LONG


def test_a_pause_that_would_pass_the_timeout_is_not_begun(serve):
    url, requests = serve(lambda _: [response(b'{"message": "Busy."}', "503 Busy", "Retry-After: 50\r\n")])
    with Client(url, "key", timeout=LONG) as client, pytest.raises(Rejected, match="Busy"):
        client.put_task("tea", TASK)
    assert len(requests) == 1


def test_a_call_is_repeated_within_its_timeout(serve):
    answers = [response(b"{}", "503 Busy", "Retry-After: 0\r\n"), response()]
    url, _ = serve(lambda _: [answers.pop(0)])
    with Client(url, "key", timeout=LONG) as client:
        assert client.put_task("tea", TASK)["id"] == ID


def slowly(_request):
    time.sleep(0.3)
    return [response()]


@pytest.mark.thorough
@pytest.mark.parametrize("method", ["delete_task", "run_task", "pause_task"])
def test_the_requests_of_one_call_share_its_timeout(serve, method):
    url, _ = serve(slowly)
    with Client(url, "key", timeout=0.5) as client, pytest.raises(Unreachable):
        getattr(client, method)("tea")


def test_the_wait_for_a_run_does_not_count(serve):
    url, _ = serve(slowly)

    async def wait():
        async with AsyncClient(url, "key", timeout=0.2) as client:
            return await client.wait_for_run(ID)

    assert asyncio.run(wait())["state"] == "succeeded"


def test_a_followed_stream_may_be_silent_for_longer(serve):
    url, _ = serve(slowly)
    with Client(url, "key", timeout=0.1) as client:
        assert list(client.lines(f"/runs/{ID}/output", {"follow": 1})) == [ENDED.decode()]


def test_the_wait_for_a_thread_counts(serve):
    url, requests = serve(hang)

    async def main():
        async with AsyncClient(url, "key", timeout=0.3) as client:
            waits = [asyncio.ensure_future(client.wait_for_run(ID)) for _ in range(client.THREADS)]
            await asyncio.sleep(0)
            try:
                with pytest.raises(Unreachable, match="Nothing was sent"):
                    await client.put_task("tea", TASK)
            finally:
                for each in waits:
                    each.cancel()

    asyncio.run(main())
    assert not [each for each in requests if each.startswith("PUT")]


def test_many_asynchronous_calls_end_at_their_timeout(serve):
    url, _ = serve(hang)

    async def main():
        async with AsyncClient(url, "key", timeout=0.2) as client:
            return await asyncio.gather(*(client.put_task("tea", TASK) for _ in range(40)), return_exceptions=True)

    started = time.monotonic()
    assert {type(each) for each in asyncio.run(main())} == {Unreachable}
    assert time.monotonic() - started < LONG


@pytest.mark.parametrize("timeout", [0, -1, "2", True, float("nan"), float("inf")])
def test_a_timeout_must_be_a_number_of_seconds(timeout):
    with pytest.raises(Misconfigured, match="timeout: must be a number of seconds"):
        Client("http://127.0.0.1:1", timeout=timeout)


def test_a_client_with_a_timeout_is_recorded():
    with punctual.testing.recording() as recorded, Client(timeout=LONG) as client:
        assert client.put_task("tea", TASK)["name"] == "tea"
    assert [task["name"] for task in recorded.tasks()] == ["tea"]
