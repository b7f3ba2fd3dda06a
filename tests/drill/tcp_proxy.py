"""A TCP proxy for each connection, which can cut, slow down or silence it without special privileges."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from urllib.parse import urlsplit

from sqlalchemy import make_url

Target = str | tuple[str, int]
"""The path of a socket, or a host and a port."""

CHUNK = 65536
USUAL_PORTS = {"redis": 6379, "amqp": 5672}


class Link:
    """Forwards data between clients of `port` and a server. Can be cut, silent or slow for a while."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.delay = 0.0
        """Seconds that each chunk is delayed, in both directions."""
        self.requests = 0
        """The number of chunks that clients have sent."""
        self.silent_from: int | None = None
        """The number of the request, counted from 1, at which the link falls silent."""
        self.cpu_seconds = 0.0
        """The CPU time that forwarding has taken."""
        self._flowing = threading.Event()
        self._flowing.set()
        self._lock = threading.Lock()
        self._is_cut = False
        self._sockets: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    @contextmanager
    def cut(self) -> Iterator[None]:
        """Close all connections, and new ones at once."""
        self._cut()
        try:
            yield
        finally:
            self._is_cut = False

    @contextmanager
    def silent(self) -> Iterator[None]:
        """Forward nothing, without an error: data wait, and new connections are accepted but hang."""
        self._flowing.clear()
        try:
            yield
        finally:
            self._flowing.set()

    @contextmanager
    def slow(self, seconds: float = 0.5) -> Iterator[None]:
        """Forward everything with a delay."""
        self.delay = seconds
        try:
            yield
        finally:
            self.delay = 0.0

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # ends `accept` in the thread
        self._listener.close()
        self._cut()
        self._flowing.set()

    def _cut(self) -> None:
        with self._lock:  # a new connection is either closed here, or finds the link cut
            self._is_cut = True
            sockets, self._sockets = self._sockets, set()
        for each in sockets:
            _close(each)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            if self._is_cut:
                client.close()
            else:
                threading.Thread(target=self._join, args=(client,), daemon=True).start()

    def _join(self, client: socket.socket) -> None:
        self._flowing.wait()
        try:
            store = self._connect()
        except OSError:
            client.close()
            return
        with self._lock:
            if self._is_cut:
                _close(client)
                _close(store)
                return
            self._sockets |= {client, store}
        threading.Thread(target=self._pump, args=(client, store, self._count_request), daemon=True).start()
        threading.Thread(target=self._pump, args=(store, client), daemon=True).start()

    def _count_request(self) -> None:
        with self._lock:  # each connection has its own thread
            self.requests += 1
            if self.requests == self.silent_from:
                self._flowing.clear()

    def _connect(self) -> socket.socket:
        if isinstance(self.target, str):
            store = socket.socket(socket.AF_UNIX)
            try:
                store.connect(self.target)
            except OSError:
                store.close()
                raise
            return store
        store = socket.create_connection(self.target, timeout=None)
        store.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return store

    def _pump(self, source: socket.socket, sink: socket.socket, on_chunk: Callable[[], None] = lambda: None) -> None:
        counted = 0.0
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK):
                on_chunk()
                self._flowing.wait()
                if self.delay:
                    time.sleep(self.delay)
                sink.sendall(data)
                used = time.thread_time()
                self.cpu_seconds += used - counted  # without the lock, because a lost update hardly changes the sum
                counted = used
        with self._lock:
            self._sockets -= {source, sink}
        for each in (source, sink):
            _close(each)


MODES: dict[str, Callable[[Link], AbstractContextManager[None]]] = {
    "cut": Link.cut,
    "silent": Link.silent,
    "slow": Link.slow,
}


def database(url: str) -> tuple[Link, str]:
    """Create a link to PostgreSQL, and return it with the URL that uses it."""
    server_url = make_url(url)
    folder = server_url.query.get("host")
    port = server_url.port or int(str(server_url.query.get("port", 5432)))
    link = Link(f"{folder}/.s.PGSQL.{port}" if folder else (server_url.host or "127.0.0.1", port))
    link_url = server_url.set(host="127.0.0.1", port=link.port, query={})
    return link, link_url.render_as_string(hide_password=False)


def server(url: str) -> tuple[Link, str]:
    """Create a link to Redis or RabbitMQ, and return it with the URL that uses it."""
    parts = urlsplit(url)
    link = Link((parts.hostname or "127.0.0.1", parts.port or USUAL_PORTS[parts.scheme]))
    credentials, at, _ = parts.netloc.rpartition("@")
    return link, parts._replace(netloc=f"{credentials}{at}127.0.0.1:{link.port}").geturl()


def _close(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
    connection.close()
