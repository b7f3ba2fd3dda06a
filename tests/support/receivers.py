"""A real mail server and a real webhook receiver on this machine."""

import asyncio
import base64
import threading
import time
from contextlib import contextmanager, suppress
from email import message_from_bytes
from email.policy import default
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

import httpx
import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from support.ports import free_port


class Mailbox:
    """Stores mails. Before that, it answers each recipient with the next entry of `refusals`."""

    def __init__(self):
        self.mails, self.refusals, self.logins = [], [], []
        self.refused = {}  # the lasting answer for some addresses
        self.delay = 0  # seconds until it accepts a mail
        self.goodbye = "221 Bye"

    async def handle_RCPT(self, _server, _session, envelope, address, options):  # noqa: N802 - the library's name
        if self.refusals:
            return self.refusals.pop(0)
        if address.lower() in self.refused:
            return self.refused[address.lower()]
        envelope.rcpt_tos.append(address)
        envelope.rcpt_options.extend(options)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
        await asyncio.sleep(self.delay)
        self.mails.append((envelope.rcpt_tos, message_from_bytes(envelope.content, policy=default)))
        return "250 OK"

    async def handle_QUIT(self, _server, _session, _envelope):  # noqa: N802
        return self.goodbye

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        self.logins.append((login.login, login.password))
        return AuthResult(success=login.password in {b"s3cret", "ä".encode()}, handled=False)


@contextmanager
def serving(tls=None, *, at_once=False):
    """Run a mail server on a free port. With the context `tls` it uses TLS, from the first byte or after STARTTLS."""
    box = Mailbox()
    box.port = free_port()
    options = {"ssl_context": tls} if at_once else {"tls_context": tls, "require_starttls": tls is not None}
    if tls:
        options |= {"authenticator": box.authenticate, "auth_required": not at_once, "auth_require_tls": not at_once}
    controller = Controller(box, hostname="127.0.0.1", port=box.port, ready_timeout=60, **options)
    controller.start()
    try:
        yield box
    finally:
        controller.stop()


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.posts.append((self.path, httpx.Headers(dict(self.headers)), body))
        status = self.server.statuses.pop(0) if self.server.statuses else 204
        self.send_response(status)
        if status == 429:
            self.send_header("Retry-After", "600")
        self.end_headers()
        self.wfile.write(self.path.encode())  # many servers repeat the path in an error page

    def log_message(self, *_):
        pass


@contextmanager
def sink():
    """Run a receiver that stores webhooks. It answers with the next entry of `statuses`, and afterwards with 204."""
    with _served(_Handler) as server:
        server.posts, server.statuses = [], []
        yield server


class _Echo(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        self.server.seen.append((self.path, dict(self.headers), body))
        time.sleep(self.server.delay)
        everything = f"{self.path}\n{unquote(self.path)}\n{self.headers}\n{body}"
        answer = f"{everything}\n{base64.b64encode(everything.encode()).decode()}".encode()
        self.send_response(302 if "moved" in self.path else 200)
        self.send_header("Location", self.path)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_POST  # noqa: N815

    def log_message(self, *_):
        pass


@contextmanager
def echo():
    """Run a server that answers with the request, also in base64. A path with `moved` is redirected to itself."""
    with _served(_Echo) as server:
        server.seen, server.delay = [], 0
        yield server


class _Slow(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.paths.append(self.path)
        self.server.may_answer.wait()
        with suppress(OSError):  # the caller may have been killed
            self.send_response(204)
            self.end_headers()

    do_GET = do_POST  # noqa: N815

    def log_message(self, *_):
        pass


@contextmanager
def slow():
    """Run a server that answers no request until its event `may_answer` is set."""
    with _served(_Slow) as server:
        server.may_answer, server.paths = threading.Event(), []
        try:
            yield server
        finally:
            server.may_answer.set()


@contextmanager
def _served(handler):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


def _fixture(serve, name, scope="function"):
    def run():
        with serve() as server:
            yield server

    return pytest.fixture(run, name=name, scope=scope)


box = _fixture(serving, "box")
sink_fixture = _fixture(sink, "sink")
receiver = _fixture(echo, "receiver")
slow_receiver = _fixture(slow, "slow_receiver")

# A file imports one of these if its stack serves all its tests.
module_box = _fixture(serving, "box", "module")
module_receiver = _fixture(echo, "receiver", "module")
