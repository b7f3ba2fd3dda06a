"""The recorder: an HTTP server outside the tested system, which every run calls.

`python -m drill.recorder FILE PORT HOST` appends one JSON line for each start: the arrival by the recorder's own clock,
the run's id from the header Idempotency-Key, and `task` from the body. It answers after it has written the line.

A call of `/60` is answered after 60 seconds. A second line records its end: the answer, or the closed connection.
"""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

ROOT = Path(__file__).parents[2]

SYNC = 0.5
"""Seconds between two calls of fsync. A crash of the machine, but not of the process, loses that much."""

START_TIMEOUT = 10.0
STOP_TIMEOUT = 5.0

OK_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nok"
BAD_REQUEST_RESPONSE = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


@dataclass(frozen=True, kw_only=True)
class Start:
    """A start, as the recorder received it."""

    at: datetime
    run: str
    task: str
    seconds: float = 0.0
    """For how long its caller has waited."""
    is_interrupted: bool = False
    """Whether the caller closed the connection before the answer."""
    is_outdated: bool = False
    """Whether its arguments had been replaced."""
    source: str = ""
    """The caller's IP address."""

    @property
    def end(self) -> datetime:
        return self.at + timedelta(seconds=self.seconds)


@dataclass(frozen=True, kw_only=True)
class RunningRecorder:
    """A running recorder."""

    url: str
    path: Path
    pid: int

    def stop_delaying(self) -> None:
        """Answer all calls at once from now on, including those that wait."""
        os.kill(self.pid, signal.SIGUSR1)

    def answer_waiting(self) -> None:
        """Answer the calls that wait now. Later calls wait as usual."""
        os.kill(self.pid, signal.SIGUSR2)

    def starts(self, prefix: str = "") -> list[Start]:
        """Return the starts so far of tasks whose names begin with `prefix`."""
        return [start for start in read(self.path) if start.task.startswith(prefix)]


def read(path: Path) -> list[Start]:
    """Return the starts in a recorder's file, in order of arrival. An incomplete last line is ignored."""
    text = path.read_text(encoding="utf-8")
    lines = text[: text.rfind("\n") + 1].splitlines()
    now = time.time()
    newest = {(record["at"], record["run"]): record for record in map(json.loads, lines)}
    return [
        Start(
            at=datetime.fromtimestamp(at, UTC),
            run=run,
            task=record["task"],
            seconds=(record.get("end", at) or now) - at,
            is_interrupted=record.get("is_interrupted", False),
            is_outdated=record.get("is_outdated", False),
            source=record.get("source", ""),
        )
        for (at, run), record in newest.items()
    ]


@contextlib.contextmanager
def running(path: Path, port: int = 0, host: str = "127.0.0.1") -> Iterator[RunningRecorder]:
    """Run a recorder that appends to `path`. Port 0 chooses a free one."""
    command = [sys.executable, "-m", "drill.recorder", str(path.absolute()), str(port), host]
    # in its own session, so that it gets no signals for the tested system
    process = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, start_new_session=True)
    try:
        assert process.stdout is not None
        address = process.stdout.readline().strip()  # returns if the process ends, so it never hangs
        if not address:
            raise RuntimeError(f"the recorder did not start: it ended with {process.wait(START_TIMEOUT)}")
        yield RunningRecorder(url=address, path=path, pid=process.pid)
    finally:
        process.terminate()
        try:
            process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if process.stdout:
            process.stdout.close()


class _Sink:
    """Writes each line with one call, so that it is complete or missing."""

    def __init__(self, path: Path) -> None:
        self.file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self.unsynced = False
        self.no_delays: asyncio.Future[bytes] = asyncio.Future()

    def answer_waiting(self) -> None:
        self.no_delays.cancel()
        self.no_delays = asyncio.Future()

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer the requests of one connection until the client closes it."""
        ended = (asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError, asyncio.CancelledError)
        source, *_ = writer.get_extra_info("peername") or [""]
        with contextlib.suppress(*ended):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                at = time.time()
                headers = _headers(head)
                body = await reader.readexactly(int(headers.get("content-length", "0")))
                delay = _delay(head)
                written = self._write(at, source, headers, body, end=None if delay else at)
                if written and delay:
                    is_closed = await self._wait(reader, delay)
                    self._write(at, source, headers, body, end=time.time(), is_interrupted=is_closed)
                writer.write(OK_RESPONSE if written else BAD_REQUEST_RESPONSE)
                await writer.drain()
                if not written:
                    break
        writer.close()

    async def _wait(self, reader: asyncio.StreamReader, seconds: int) -> bool:
        """Wait until the answer is due. Return True if the client closes the connection before."""
        closing = asyncio.create_task(reader.read(1))
        await asyncio.wait([closing, self.no_delays], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        is_closed = not closing.cancel()
        await asyncio.gather(closing, return_exceptions=True)
        return is_closed

    def _write(self, at: float, source: str, headers: dict[str, str], body: bytes, **ending: float | None) -> bool:
        """Write a start. Return False for an invalid request, which is not written."""
        try:
            fields = json.loads(body)
            start = {"at": at, "run": headers["idempotency-key"], "task": str(fields["task"]), "source": source}
        except (KeyError, TypeError, ValueError):
            return False
        if fields.get("is_outdated"):
            start["is_outdated"] = True
        os.write(self.file, json.dumps(start | ending).encode() + b"\n")
        self.unsynced = True
        return True

    async def sync(self) -> None:
        while True:
            await asyncio.sleep(SYNC)
            if self.unsynced:
                self.unsynced = False
                await asyncio.to_thread(os.fsync, self.file)

    def close(self) -> None:
        os.fsync(self.file)
        os.close(self.file)


def _delay(head: bytes) -> int:
    """Return the seconds after which the caller wants its answer: the path."""
    path = head.split(b" ", 2)[1].strip(b"/")
    return int(path) if path.isdigit() else 0


def _headers(head: bytes) -> dict[str, str]:
    lines = head.decode("latin-1").split("\r\n")[1:]
    pairs = (line.partition(":") for line in lines if line)
    return {name.strip().lower(): value.strip() for name, _, value in pairs}


async def _serve(path: Path, port: int, host: str) -> None:
    sink = _Sink(path)
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    loop.add_signal_handler(signal.SIGUSR1, lambda: sink.no_delays.cancel())  # noqa: PLW0108 - it may be replaced
    loop.add_signal_handler(signal.SIGUSR2, sink.answer_waiting)
    server = await asyncio.start_server(sink.answer, host, port, backlog=1024)
    syncing = asyncio.create_task(sink.sync())
    print(f"http://{host}:{server.sockets[0].getsockname()[1]}/", flush=True)
    await stopping.wait()
    server.close()
    syncing.cancel()
    sink.close()


if __name__ == "__main__":
    asyncio.run(_serve(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3]))
