"""Starts and supervises programs from an event loop, through one `process_reaper` for all of them."""

import asyncio
import contextlib
import contextvars
import errno
import marshal
import mmap
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from app import machine
from workers import memory_kills
from workers.programs import process_reaper

GRACE = 2.0
"""Seconds between SIGTERM and SIGKILL for a program; less than messages.HARD_LIMIT_GRACE."""

LEFTOVER_TIMEOUT = 5.0
"""Seconds in which daemons and the leftovers of a failed program may end by themselves."""

STOP_TIMEOUT = GRACE + 2.0
"""Seconds in which the reaper must have ended a program."""

Reader = Callable[[bytes], None]
"""Receives the chunks of a stream, and an empty one at its end."""


SIGKILL_CODES = (-signal.SIGKILL, 128 + signal.SIGKILL)
"""The codes of a program that SIGKILL has ended, and of a shell that reports this."""

SHORTAGES = frozenset({errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOMEM})


class NoRoom(Exception):
    """The system has no process, thread or descriptor left. The target has not started, so its run waits."""


class Ending(NamedTuple):
    """How a program has ended."""

    code: int
    killed: Sequence[str] = ()
    """The names of the leftovers that did not end in time."""
    is_signalled: bool = False
    """Whether SIGTERM to all processes has reached it."""
    has_lacked_memory: bool = False
    """Whether the kernel has killed it, or the last program of its script, for lack of memory."""


class _Reaper:
    """A reaper process. It ends with its last program, so that an idle worker has none."""

    current: "_Reaper | None" = None
    lock = threading.Lock()

    def __init__(self) -> None:
        self.users = 0
        self.socket, other_end = socket.socketpair()
        with other_end:
            self.process = subprocess.Popen(  # noqa: S603 - our own program
                [sys.executable, "-I", "-S", process_reaper.__file__, str(GRACE), str(LEFTOVER_TIMEOUT)],
                stdin=other_end.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
            )
        machine.kill_before_parent(self.process.pid)  # the programs inherit this
        self.socket.settimeout(0)
        try:
            threading.Thread(target=self.process.wait, name="reaper", daemon=True).start()
        except RuntimeError as exc:
            self.socket.close()
            raise NoRoom(exc) from None

    @classmethod
    @contextlib.contextmanager
    def use(cls) -> Iterator["_Reaper"]:
        with cls.lock:
            if cls.current is None or not cls.current.users or cls.current.process.returncode is not None:
                cls.current = contextvars.Context().run(cls)  # it does not belong to the run that needs it first
            reaper = cls.current
            reaper.users += 1
        try:
            yield reaper
        finally:
            with cls.lock:
                reaper.users -= 1
                if not reaper.users:
                    reaper.socket.close()

    async def send(self, start: bytes, descriptors: Sequence[int]) -> None:
        while True:
            with contextlib.suppress(BlockingIOError):  # hundreds of programs wait for their start
                socket.send_fds(self.socket, [start], descriptors)
                return
            await asyncio.sleep(0.05)


async def run(  # noqa: PLR0913 - the parts of one request to the reaper
    argv: Sequence[str],
    env: Mapping[str, str],
    cwd: str | None,
    stdout: Reader,
    stderr: Reader,
    *,
    deadline: float,
    on_wait: Callable[[str], None],
    catch_up: Callable[[], Awaitable[None]] | None = None,
    keep_daemons: bool = False,
    accepted: Collection[int] = (0,),
) -> Ending:
    """Run a program until it and all its descendants have ended. After any exception, end them first.

    Daemons are killed, or with `keep_daemons` left running, at the monotonic time `deadline` at the latest. `on_wait`
    gets the names of other leftovers that delay the end. Raise NoRoom or OSError if the program cannot start, and
    ConnectionError if the reaper was killed. The program is successful if `accepted` has its exit code.
    """
    answer = bytearray()

    def add_answer(chunk: bytes) -> None:
        answer.extend(chunk)
        for names in re.findall("^waiting (.*)", chunk.decode(errors="replace"), re.MULTILINE):
            on_wait(names)

    earlier_kills = machine.count_memory_kills()
    with contextlib.ExitStack() as resources:
        try:
            reaper = resources.enter_context(_Reaper.use())
            start = process_reaper.START.pack(deadline, bytes(code in accepted for code in range(256)))
            line, request, pipes = await _start(reaper, start, resources, keep_daemons=keep_daemons)
        except OSError as exc:
            if exc.errno in SHORTAGES:
                raise NoRoom(exc.strerror) from None
            raise
        streams = _Streams(line.fileno(), {line.fileno(): add_answer, pipes[0]: stdout, pipes[1]: stderr}, catch_up)
        try:
            with request:
                content = marshal.dumps((list(argv), dict(env), cwd))
                with contextlib.suppress(ConnectionError):  # the answer has the cause, unless the reaper has died
                    await asyncio.get_running_loop().sock_sendall(request, content)
            await streams.read()
        except BaseException:
            with contextlib.suppress(OSError):  # the reaper may have ended, or may not answer in time
                line.shutdown(socket.SHUT_WR)
                async with asyncio.timeout(STOP_TIMEOUT):
                    await streams.read()
            raise
    ending = _ending(answer.decode(errors="replace"))
    if ending.code in SIGKILL_CODES and machine.count_memory_kills() > earlier_kills:
        return ending._replace(has_lacked_memory=memory_kills.counter.has_recent_kill())
    return ending


async def _start(
    reaper: _Reaper, start: bytes, own_ends: contextlib.ExitStack, *, keep_daemons: bool
) -> tuple[socket.socket, socket.socket, list[int]]:
    """Pass the sockets and pipes of a new program to the reaper. Return the other ends."""
    sockets, pipes, descriptors = [], [], []
    with contextlib.ExitStack() as other_ends:
        for _ in ("line", "request"):
            own_end, other_end = socket.socketpair()
            own_end.settimeout(0)
            other_end.settimeout(None)
            sockets.append(own_ends.enter_context(own_end))
            descriptors.append(other_ends.enter_context(other_end).fileno())
        for _ in ("stdout", "stderr"):
            read_end, write_end = os.pipe()
            own_ends.callback(os.close, read_end)
            other_ends.callback(os.close, write_end)
            os.set_blocking(read_end, False)
            pipes.append(read_end)
            descriptors.append(write_end)
        await reaper.send(start, descriptors + pipes if keep_daemons else descriptors)
    return sockets[0], sockets[1], pipes


class _Streams:
    """Reads the output of a program and the answer of the reaper as they arrive, so that neither blocks."""

    PIPE_SIZE = 16 * mmap.PAGESIZE
    """Bytes that a pipe of Linux holds, so that one read empties it."""

    MAX_FINAL_READS = 32
    """More than a pipe can hold. After the answer, only a process that has escaped can write more."""

    def __init__(self, line: int, readers: dict[int, Reader], catch_up: Callable[[], Awaitable[None]] | None) -> None:
        """`catch_up` delays the next read while the readers are behind."""
        self.catch_up = catch_up
        self.line = line
        self.readers = readers
        self.chunks: list[tuple[int, bytes]] = []
        """Read but not yet passed on. They remain if a timeout interrupts a reader."""

    async def read(self) -> None:
        """Read until the reaper closes the line."""
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        try:
            for descriptor in self.readers:
                loop.add_reader(descriptor, is_readable.set)
            while self.line in self.readers:
                await is_readable.wait()
                is_readable.clear()
                self._read_once(loop)
                if self.catch_up:
                    await self.catch_up()
            for _ in range(self.MAX_FINAL_READS):
                self._read_once(loop)
        finally:
            for descriptor in self.readers:
                loop.remove_reader(descriptor)

    def _read_once(self, loop: asyncio.AbstractEventLoop) -> None:
        # The program goes on writing between two reads. So stderr is read first and passed on last. Otherwise, an error
        # could overtake a full pipe of earlier output, which would push it out of the stored end.
        if not self.chunks:
            for descriptor in reversed(self.readers):
                with contextlib.suppress(BlockingIOError):
                    self.chunks.append((descriptor, os.read(descriptor, self.PIPE_SIZE)))
        while self.chunks:
            descriptor, chunk = self.chunks.pop()
            reader = self.readers[descriptor]
            if not chunk:
                loop.remove_reader(descriptor)
                del self.readers[descriptor]
            reader(chunk)


def _ending(answer: str) -> Ending:
    pairs = [line.partition(" ")[::2] for line in answer.splitlines()]
    fields = dict(pairs)
    if "shortage" in fields:
        raise NoRoom(fields["shortage"])
    if "error" in fields:
        raise OSError(fields["error"])
    if "code" in fields:
        killed = {name for field, names in pairs if field == "killed" for name in names.split(", ")}
        return Ending(int(fields["code"]), sorted(killed), is_signalled="signalled" in fields)
    if "group" in fields:  # the program died with the reaper, but its children did not
        with contextlib.suppress(OSError):
            os.killpg(int(fields["group"]), signal.SIGKILL)
    raise ConnectionResetError
