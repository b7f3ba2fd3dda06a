"""Scripted HTTPS hosts that run on the event loop of a test."""

import asyncio
import ssl
import struct
from contextlib import asynccontextmanager, suppress

HEADERS, RST_STREAM, SETTINGS, GOAWAY = 1, 3, 4, 7
INTERNAL_ERROR, REFUSED_STREAM, HTTP_1_1_REQUIRED = 2, 7, 13
END_STREAM_AND_HEADERS = 5
STATUS_200 = b"\x88"
PREFACE_SIZE = 24


class Host:
    """Counts connections and requests. It answers over HTTP/1.1 once `answer_after` requests have arrived.

    Over HTTP/2, each request gets the next entry of `script`: an error code, "close", or "ignore". Then 200 follows.
    "exclude" sends a GOAWAY that excludes the request. "include" sends one that includes it, and then refuses it.
    With both versions, "hold" delays the answer until `answer_held`.
    """

    def __init__(self, *, answer_after=0, closes=False, script=()):
        self.answer_after, self.closes, self.script = answer_after, closes, list(script)
        self.connections, self.requests = 0, []
        self.may_answer = asyncio.Event()
        self.writers, self.held = [], []

    def answer_held(self):
        for writer, answer in self.held:
            writer.write(answer)

    async def serve(self, reader, writer):
        self.connections += 1
        self.writers.append(writer)
        tls = writer.get_extra_info("ssl_object")
        is_http2 = tls is not None and tls.selected_alpn_protocol() == "h2"
        with suppress(asyncio.IncompleteReadError, OSError):
            await (self._serve_http2 if is_http2 else self._serve_http1)(reader, writer)
        self.writers.remove(writer)
        writer.close()

    async def _serve_http1(self, reader, writer):
        while True:
            await reader.readuntil(b"\r\n\r\n")
            self.requests.append("HTTP/1.1")
            if self.script[:1] == ["hold"]:
                del self.script[0]
                self.held.append((writer, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"))
                continue
            if len(self.requests) >= self.answer_after:
                self.may_answer.set()
            await self.may_answer.wait()
            connection = b"close" if self.closes else b"keep-alive"
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: %s\r\n\r\n" % connection)
            if self.closes:
                return

    async def _serve_http2(self, reader, writer):
        await reader.readexactly(PREFACE_SIZE)
        writer.write(_frame(SETTINGS, 0, 0) + _frame(SETTINGS, 1, 0))
        while True:
            size, kind, _, stream = struct.unpack("!IBBI", b"\0" + await reader.readexactly(9))
            await reader.readexactly(size)
            if kind != HEADERS:
                continue
            self.requests.append("HTTP/2")
            step = self.script.pop(0) if self.script else "answer"
            if step == "close":
                return
            if step == "answer":
                writer.write(_frame(HEADERS, END_STREAM_AND_HEADERS, stream, STATUS_200))
            elif step == "hold":
                self.held.append((writer, _frame(HEADERS, END_STREAM_AND_HEADERS, stream, STATUS_200)))
            elif step == "exclude":
                writer.write(_frame(GOAWAY, 0, 0, struct.pack("!II", max(0, stream - 2), 0)))
            elif step == "include":
                goaway = _frame(GOAWAY, 0, 0, struct.pack("!II", stream, 0))
                writer.write(goaway + _frame(RST_STREAM, 0, stream, struct.pack("!I", REFUSED_STREAM)))
            elif step != "ignore":
                writer.write(_frame(RST_STREAM, 0, stream, struct.pack("!I", step)))


@asynccontextmanager
async def serving(folder, *, http2=False, **options):
    """Run a `Host` with the certificate in a folder."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    context.set_alpn_protocols(["h2", "http/1.1"] if http2 else ["http/1.1"])
    host = Host(**options)
    async with await asyncio.start_server(host.serve, "127.0.0.1", 0, ssl=context, backlog=1024) as server:
        host.name = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        host.url = f"https://{host.name}/"
        try:
            yield host
        finally:
            host.may_answer.set()
            for writer in host.writers:
                writer.transport.abort()


def get(client, url, *, timeout=60, headers=None, allow_private=True):
    """Start a call."""
    return asyncio.ensure_future(client.send("GET", url, headers or {}, timeout=timeout, allow_private=allow_private))


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


def _frame(kind, flags, stream, payload=b""):
    return struct.pack("!IBBI", len(payload), kind, flags, stream)[1:] + payload
