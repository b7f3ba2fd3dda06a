"""Servers and name lookups for tests of `http.request`."""

import shutil
import socket
import ssl
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import httpx
import pytest
from http_calls import PUBLIC
from support.stores import need

from app.outgoing import route, safe_http
from deploy.server import supervisor
from drill import nginx
from workers.attempt import coroutines


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.seen.append((self.path, httpx.Headers(dict(self.headers)), body))
        answer = self.server.answers.get(self.path, b"HTTP/1.0 200 OK\r\n\r\nxxxxx")
        for part in [answer] if isinstance(answer, bytes) else answer:
            self.wfile.write(part)
            self.wfile.flush()

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    """Records requests, and ignores clients that close the connection before the end of a response."""

    daemon_threads = True

    def handle_error(self, *_):
        pass


@pytest.fixture
def server():
    server = Server(("127.0.0.1", 0), Handler)
    server.seen, server.answers = [], {}
    threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


@pytest.fixture
def url(server):
    return f"http://127.0.0.1:{server.server_address[1]}"


@pytest.fixture
def allowed(configure):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")


@pytest.fixture
def offered_http2(configure):
    configure(PUNCTUAL_HTTP2="on")


@pytest.fixture
def public(monkeypatch):
    """Let one loopback address count as public, because no test may give a real one to libcurl."""
    is_public = safe_http._is_public
    monkeypatch.setattr(safe_http, "_is_public", lambda address: address == PUBLIC or is_public(address))


@pytest.fixture
def listener():
    """Answers on one port of both loopback addresses. `visited` has the address at which each connection arrived."""
    visited = []

    class Recording(Server):
        def __init__(self, family, host):
            self.address_family, self.seen, self.answers = family, [], {}
            super().__init__((host, port), Handler)

        def verify_request(self, *_):
            visited.append(self.server_address[0])
            return True

    port = supervisor.free_port()
    with Recording(socket.AF_INET, "127.0.0.1") as ipv4, Recording(socket.AF_INET6, "::1") as ipv6:
        for server in (ipv4, ipv6):
            threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.005}, daemon=True).start()
        yield SimpleNamespace(port=port, visited=visited)
        ipv4.shutdown()
        ipv6.shutdown()


@pytest.fixture
def resolver(monkeypatch):
    """Replace name resolution: each lookup of a name returns the next of the given lists of addresses."""
    system = socket.getaddrinfo
    answers, lookups = {}, []

    def getaddrinfo(host, port, *args, **kwargs):
        if host not in answers:
            return system(host, port, *args, **kwargs)
        lookups.append(host)
        addresses = answers[host].pop(0) if len(answers[host]) > 1 else answers[host][0]
        if callable(addresses):
            return addresses()
        return [result for address in addresses for result in system(address, port, type=socket.SOCK_STREAM)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return answers, lookups


@pytest.fixture(autouse=True)
def fresh_loop():
    """Give each test its own connections and cached addresses."""
    yield
    if coroutines._Loop.runner is not None:
        coroutines._Loop.runner.close()
        coroutines._Loop.runner = None


@pytest.fixture
def keeping():
    """A receiver that answers one request per connection, and closes the connection when the next one arrives."""
    requests = []

    def serve():
        with suppress(OSError):
            while True:
                connection, _ = listening.accept()
                with connection:
                    for _ in range(2):
                        requests.append(connection.recv(4096))
                        if len(requests) == 1:
                            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listening:
        threading.Thread(target=serve, daemon=True).start()
        yield listening.getsockname()[1], requests
        # `close` leaves the thread in `accept`. After a pause of the process, the kernel would restart that call on
        # the same descriptor, and take a connection from the server of a later test.
        with suppress(OSError):
            listening.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def tls(server, tmp_path):
    """A server with a self-signed certificate. The client can be configured to trust it."""
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    need("openssl", there=shutil.which("openssl"))
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    names = ["-subj", "/CN=name.example", "-addext", "subjectAltName=DNS:name.example"]
    result = subprocess.run([*command, "-keyout", key, "-out", certificate, *names], capture_output=True, check=False)
    if result.returncode:
        pytest.fail(f"openssl made no certificate: {result.stderr.decode()}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    return certificate


@pytest.fixture
def trusted(tmp_path, monkeypatch):
    """A folder with a key and a certificate for 127.0.0.1, which the client trusts."""
    need("openssl", there=shutil.which("openssl"))
    nginx.make_certificate(tmp_path, ["127.0.0.1"])
    monkeypatch.setattr(route, "authorities", lambda: (str(tmp_path / "certificate.pem"), None))
    return tmp_path
