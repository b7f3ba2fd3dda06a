"""An HTTPS host that limits its connections, and runs on the event loop of a test."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager, suppress


class LimitedHost:
    """Serves `limit` connections at once. It closes further ones, or leaves their handshakes hanging if `hangs` is set.

    It ends a connection that has had no request for `idle_timeout` seconds. With `lingers`, it only sends the closing
    alert of TLS and waits for the client's, as servers on asyncio do.
    """

    def __init__(self, context, *, limit=10_000, hangs=False, idle_timeout=None, lingers=False, delay=0):
        self.context, self.limit, self.hangs = context, limit, hangs
        self.idle_timeout, self.lingers, self.delay = idle_timeout, lingers, delay
        self.accepted = self.open = self.hanging = 0
        self.received = []
        """The bytes of each connection that has completed its handshake."""
        self.tasks = []

    async def accept(self, listening):
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listening)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.accepted += 1
            self.tasks.append(asyncio.create_task(self._admit(connection)))

    async def _admit(self, connection):
        with connection, suppress(OSError):
            if self.open < self.limit:
                self.open += 1
                try:
                    await self._serve(connection)
                finally:
                    self.open -= 1
            elif self.hangs:
                self.hanging += 1
                try:
                    while await asyncio.get_running_loop().sock_recv(connection, 4096):
                        pass
                finally:
                    self.hanging -= 1

    async def _serve(self, connection):
        loop, reader, received = asyncio.get_running_loop(), asyncio.StreamReader(), bytearray()
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await loop.connect_accepted_socket(lambda: protocol, connection, ssl=self.context)
        self.received.append(received)
        try:
            while data := await asyncio.wait_for(reader.read(4096), None if received else self.idle_timeout):
                received += data
                if received.endswith(b"\r\n\r\n"):
                    await asyncio.sleep(self.delay)
                    transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        except TimeoutError:
            if self.lingers:
                transport.close()
                await reader.read()
        finally:
            transport.abort()
            await asyncio.sleep(0)  # the transport releases the socket in the next step


@asynccontextmanager
async def serving(folder, *, address="127.0.0.1", version=ssl.TLSVersion.TLSv1_3, **options):
    """Run a `LimitedHost` with the certificate in a folder."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    context.maximum_version = version
    host = LimitedHost(context, **options)
    family, name = (socket.AF_INET6, f"[{address}]") if ":" in address else (socket.AF_INET, address)
    with socket.create_server((address, 0), family=family, backlog=1024) as listening:
        listening.setblocking(False)
        host.port = listening.getsockname()[1]
        host.url = f"https://{name}:{host.port}/"
        host.tasks.append(asyncio.create_task(host.accept(listening)))
        try:
            yield host
        finally:
            for task in host.tasks:
                task.cancel()
            await asyncio.gather(*host.tasks, return_exceptions=True)
