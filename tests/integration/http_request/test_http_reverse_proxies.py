"""One table of calls to an app behind HAProxy, Apache and nginx. The app counts the requests.

One attempt must send one request. Run this file after a change of `app/outgoing/` or of pycurl.
"""

import asyncio
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from reverse_proxies import KINDS, Proxy
from tls_hosts import until

from app.outgoing import http_client, route
from app.outgoing.exchange import RequestFailed

pytestmark = pytest.mark.service


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path != "/ready":
            self.server.versions.add(self.headers["Version"])
            self.server.paths.append(self.path)
        if self.path.startswith("/dies"):
            self.close_connection = True
            return
        if self.path.startswith("/slow"):
            self.server.may_answer.wait()
        self.send_response(204)
        if self.path == "/script":  # Apache with mod_http2 adds these headers to the answer of a script
            self.send_header("Upgrade", "h2,h2c")
            self.send_header("Connection", "Upgrade")
        self.end_headers()

    do_GET = do_POST  # noqa: N815

    def log_message(self, *_):
        pass


class App(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_):
        """Ignore that proxies reset their idle connections."""


@pytest.fixture(scope="module")
def shared_app():
    with App(("127.0.0.1", 0), Handler) as app:
        threading.Thread(target=app.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        yield app
        app.shutdown()


@pytest.fixture(scope="module", params=KINDS)
def proxy(request, shared_app, tmp_path_factory):
    with Proxy(request.param, tmp_path_factory.mktemp(request.param), shared_app.server_port).running() as proxy:
        yield proxy


@pytest.fixture
def app(shared_app, proxy, monkeypatch):
    proxy.wait_for_end_of_reload()
    monkeypatch.setattr(route, "authorities", lambda: (str(proxy.certificate), None))
    shared_app.paths, shared_app.versions, shared_app.may_answer = [], set(), threading.Event()
    yield shared_app
    shared_app.may_answer.set()


@pytest.fixture(params=["HTTP/1.1", "HTTP/2.0"])
def version(request, configure):
    """The default settings, and HTTP/2."""
    if request.param == "HTTP/2.0":
        configure(PUNCTUAL_HTTP2="on")
    return request.param


async def call(client, proxy, path, method="POST"):
    """Return whether a call has succeeded."""
    content = b"{}" if method == "POST" else b""
    try:
        response = await client.send(method, proxy.url + path, {}, content, timeout=120, allow_private=True)
    except RequestFailed:
        return False
    return response.is_success


async def start_slow_calls(client, proxy, app, count):
    """Wait until the app has all calls, although it has answered none. Return the future of their outcomes."""
    calls = asyncio.gather(*(call(client, proxy, f"/slow/{number}") for number in range(count)))
    await until(lambda: len(app.paths) >= count)
    return calls


def repeated(app):
    return {path: count for path, count in Counter(app.paths).items() if count > 1}


def test_by_default_no_call_waits_behind_slow_calls(proxy, app):
    async def calls():
        async with http_client.Client() as client:
            slow = await start_slow_calls(client, proxy, app, 12)
            assert await call(client, proxy, "/quick")
            app.may_answer.set()
            assert all(await slow)

    asyncio.run(calls())
    assert (len(app.paths), app.versions) == (13, {"HTTP/1.1"})


def test_by_default_a_script_of_apache_succeeds_once(proxy, app):
    response = http_client.post(httpx.URL(f"{proxy.url}/script"), {}, b"{}", 120, allow_private=True)
    assert (response.status, app.paths) == (204, ["/script"])


@pytest.mark.parametrize("method", ["POST", "GET"])
def test_an_app_that_dies_before_it_answers_gets_the_request_once(proxy, app, version, method):
    async def calls():
        async with http_client.Client() as client:
            # these leave open connections on both sides of the proxy, on which a failure looks like a harmless race
            slow = await start_slow_calls(client, proxy, app, 4)
            app.may_answer.set()
            assert all(await slow)
            assert not await call(client, proxy, "/dies", method)
            assert app.paths.count("/dies") == 1
            assert app.versions == {version}
            assert await call(client, proxy, "/next")

    asyncio.run(calls())


def test_a_reload_lets_running_calls_finish_and_repeats_none(proxy, app, version):
    succeeded = set()

    async def keep_calling(client, name, reload):
        for number in range(200):
            path = f"/{name}/{number}"
            if await call(client, proxy, path):  # it fails if the proxy closes its idle connection at that moment
                succeeded.add(path)
            if reload.done():
                return

    async def calls():
        async with http_client.Client() as client:
            slow = await start_slow_calls(client, proxy, app, 3)
            reload = asyncio.ensure_future(asyncio.to_thread(proxy.reload))
            meanwhile = asyncio.gather(*(keep_calling(client, name, reload) for name in "ab"))
            await reload
            app.may_answer.set()
            await meanwhile
            return await slow

    outcomes = asyncio.run(calls())
    if (proxy.name, version) != ("apache", "HTTP/2.0"):  # Apache may end the shared connection, as the manual warns
        assert all(outcomes)
    assert repeated(app) == {}
    assert succeeded <= set(app.paths)
    assert version in app.versions
