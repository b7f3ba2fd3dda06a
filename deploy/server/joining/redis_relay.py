"""The program that accepts the TLS connections of joined machines, and passes them on to the embedded Redis.

Redis opens all its ports on the same addresses. So its own TLS port would also expose the plain one, which connected
apps on the server use, and its administrator's login.
"""

import asyncio
import socket
import ssl
import sys
from collections import Counter
from contextlib import ExitStack, closing, suppress
from typing import Any

LOGIN_TIMEOUT = 10.0
"""Seconds for the TLS handshake and the login together."""

MAX_ANONYMOUS = 50
"""Connections without a login. Each takes 0.3 MB."""

ACCEPT_RETRY_INTERVAL = 0.1

MAX_LOGIN_WORDS = 5
MAX_WORD_BYTES = 200

CHUNK_BYTES = 64 * 1024

REFUSAL = b"-WRONGPASS this port accepts only the login of a joined machine\r\n"


class _Relay:
    """Accepts connections, and limits the number and the age of anonymous ones."""

    def __init__(self, context: ssl.SSLContext, port: int, prefix: bytes) -> None:
        self.context = context
        self.port = port
        self.prefix = prefix
        self.tasks: set[asyncio.Task[Any]] = set()
        """All connections, because asyncio has only weak references to their tasks."""
        self.anonymous: dict[Any, str] = {}
        """The task and the address of each connection without a login, oldest first."""

    async def accept(self, listener: socket.socket) -> None:
        listener.setblocking(False)  # noqa: FBT003 - has no keywords
        while True:
            try:
                connection, address = await asyncio.get_running_loop().sock_accept(listener)
            except OSError:  # no descriptor is left, or the client has given up
                await asyncio.sleep(ACCEPT_RETRY_INTERVAL)
                continue
            task = asyncio.create_task(self._serve(connection))
            self.tasks.add(task)
            self.anonymous[task] = address[0]
            task.add_done_callback(self._forget)
            await asyncio.sleep(0)  # the task takes over its socket, and a flood cannot starve the other connections
            if len(self.anonymous) > MAX_ANONYMOUS:
                self._drop_one()

    def _drop_one(self) -> None:
        """End the oldest anonymous connection of the address with the most, so that a machine can still log in."""
        [(busiest, _)] = Counter(self.anonymous.values()).most_common(1)
        oldest = next(task for task, address in self.anonymous.items() if address == busiest)
        del self.anonymous[oldest]
        oldest.cancel()

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self.tasks.discard(task)
        self.anonymous.pop(task, None)

    async def _serve(self, connection: socket.socket) -> None:
        loop, from_client = asyncio.get_running_loop(), asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(from_client)
        with suppress(OSError, EOFError, ValueError), ExitStack() as cleanup:
            async with asyncio.timeout(LOGIN_TIMEOUT):
                transport, _ = await loop.connect_accepted_socket(lambda: protocol, connection, ssl=self.context)
                to_client = asyncio.StreamWriter(transport, protocol, from_client, loop)
                cleanup.callback(transport.abort)  # `close` would wait for the client, beyond the limits
                words = await _read_command(from_client)
                if not _user(words).startswith(self.prefix):
                    to_client.write(REFUSAL)
                    return
                from_redis, to_redis = await asyncio.open_connection("127.0.0.1", self.port)
                cleanup.callback(to_redis.close)
                to_redis.write(_encode(words))
                # Further commands wait for this answer, because the client could otherwise try another login.
                answer = await from_redis.readline()
            to_client.write(answer)
            if answer and not answer.startswith(b"-"):
                self.anonymous.pop(asyncio.current_task(), None)
                cleanup.pop_all()  # `_copy` closes both after their last bytes
                await asyncio.gather(_copy(from_client, to_redis), _copy(from_redis, to_client))


def _encode(words: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


async def _read_command(reader: asyncio.StreamReader) -> list[bytes]:
    """Return the words of a short command, or none. May raise ValueError or EOFError."""
    count = int((await reader.readline()).removeprefix(b"*"))
    if count > MAX_LOGIN_WORDS:
        return []
    words = []
    for _ in range(count):
        length = int((await reader.readline()).removeprefix(b"$"))
        if not 0 <= length <= MAX_WORD_BYTES:
            return []
        words.append((await reader.readexactly(length + 2))[:length])
    return words


def _user(words: list[bytes]) -> bytes:
    """Return the user as whom a command logs in, if any."""
    match [word.upper() for word in words]:
        case [b"AUTH", _, _] | [b"HELLO", _, b"AUTH", _, _]:
            return words[-2]
    return b""


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy one direction. Closing the writer also ends the other one."""
    with suppress(OSError), closing(writer):
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()


async def _run(certificate: str, port: str, prefix: str, *descriptors: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    relay = _Relay(context, int(port), prefix.encode())
    await asyncio.gather(*(relay.accept(socket.socket(fileno=int(descriptor))) for descriptor in descriptors))


def main() -> None:
    """Serve until a signal ends the process. `deploy.server.joining.ports` gives the arguments."""
    asyncio.run(_run(*sys.argv[1:]))
