"""The program that accepts the TLS connections of joined machines, and passes them on to the embedded Redis.

Redis opens all its ports on the same addresses. So its own TLS port would also expose the plain one, which connected
apps on the server use, and its administrator's login.
"""

import asyncio
import socket
import ssl
import sys
from contextlib import closing, suppress
from functools import partial

LOGIN_TIMEOUT = 10.0

MAX_LOGIN_WORDS = 5
MAX_WORD_BYTES = 200

CHUNK_BYTES = 64 * 1024

REFUSAL = b"-WRONGPASS this port accepts only the login of a joined machine\r\n"


async def _serve(port: int, prefix: bytes, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with suppress(OSError, EOFError, ValueError), closing(to_client):
        async with asyncio.timeout(LOGIN_TIMEOUT):
            words = await _read_command(from_client)
        if not _user(words).startswith(prefix):
            to_client.write(REFUSAL)
            return
        from_redis, to_redis = await asyncio.open_connection("127.0.0.1", port)
        with closing(to_redis):
            to_redis.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
            # Further commands wait for this answer, because the client could otherwise try another login.
            answer = await from_redis.readline()
            to_client.write(answer)
            if answer and not answer.startswith(b"-"):
                await asyncio.gather(_copy(from_client, to_redis), _copy(from_redis, to_client))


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
    # The connections are kept here, because asyncio has only weak references to their tasks.
    tasks: set[asyncio.Task[None]] = set()
    serve = partial(_serve, int(port), prefix.encode())

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(serve(reader, writer))
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    servers = []
    for descriptor in descriptors:
        listener = socket.socket(fileno=int(descriptor))
        server = await asyncio.start_server(accept, sock=listener, ssl=context, ssl_handshake_timeout=LOGIN_TIMEOUT)
        servers.append(server.serve_forever())
    await asyncio.gather(*servers)


def main() -> None:
    """Serve until a signal ends the process. `deploy.joining.ports` gives the arguments."""
    asyncio.run(_run(*sys.argv[1:]))
