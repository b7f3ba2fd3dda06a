"""An HTTP server that answers after a delay and notes when each run's request arrived.

`python -m bench.receiver PORT` listens on all HOSTS.

The path contains the delay in ms, and how many of a hundred requests wait 30 s instead: `/100/5`. A status may
follow. The query is ignored. `GET /` returns the arrivals as JSON and deletes them; `GET /count` returns their number.
"""

import asyncio
import json
import math
import random
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial

HOSTS = tuple(f"127.0.0.{number}" for number in range(1, 51))
SLOW_SECONDS = 30.0
BUFFER = memoryview(bytearray(64 * 1024))
HEAD_END = b"\r\n\r\n"

arrivals: list[tuple[str, float]] = []
"""The run's id, and the time."""

answers: dict[int, list[Callable[[], None]]] = defaultdict(list)
"""The waiting answers of each millisecond, which share a timer."""


class Connection(asyncio.BufferedProtocol):
    """One connection of a client, which may send many requests one after the other.

    It reads only two headers, because it shares the processors with the system that is measured.
    """

    def __init__(self) -> None:
        self.received = b""
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def get_buffer(self, _sizehint: int) -> memoryview:
        return BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        self.received += BUFFER[:nbytes]
        while (end := self.received.find(HEAD_END)) >= 0:
            head = self.received[:end].decode("latin-1").lower()
            size = end + len(HEAD_END) + int(_header(head, "content-length") or 0)
            if len(self.received) < size:
                return
            self.received = self.received[size:]
            method, path, _ = head.split(" ", 2)
            self._answer(method, path, _header(head, "idempotency-key"))

    def _answer(self, method: str, path: str, run: str) -> None:
        if path == "/count":
            self._write(b"%d" % len(arrivals))
            return
        if method == "get":
            self._write(json.dumps(arrivals).encode())
            arrivals.clear()
            return
        arrivals.append((run, time.time()))
        delay, slow, *status = map(int, path.partition("?")[0].strip("/").split("/"))
        is_slow = slow and random.randrange(100) < slow
        due = math.ceil(time.monotonic() * 1000 + (SLOW_SECONDS * 1000 if is_slow else delay))
        if due not in answers:
            asyncio.get_running_loop().call_at(due / 1000, _send_answers, due)
        answers[due].append(partial(self._write, b"ok", *status))

    def _write(self, body: bytes, status: int = 200) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(b"HTTP/1.1 %d OK\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))


def _header(head: str, name: str) -> str:
    return head.partition(f"\r\n{name}: ")[2].partition("\r\n")[0]


def _send_answers(due: int) -> None:
    for answer in answers.pop(due):
        answer()


async def serve(port: int) -> None:
    server = await asyncio.get_running_loop().create_server(Connection, HOSTS, port, backlog=4096)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
