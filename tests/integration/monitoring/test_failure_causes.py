"""The causes of real errors of `http.request` and of HTTP libraries, with servers on this machine."""

import asyncio
import shutil
import socket
import subprocess
import threading
from contextlib import closing

import httpx
import pycurl
import pytest
import requests
from support.stores import need

from app.monitoring import causes
from app.outgoing import http_client
from workers.attempt import outcomes
from workers.targets import http

pytestmark = pytest.mark.usefixtures("private_addresses")


@pytest.fixture
def private_addresses(configure):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")


@pytest.fixture
def listener():
    """A socket that refuses connections until it listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


def address(listener):
    return "{}:{}".format(*listener.getsockname())


def error_of(call, url, **options):
    """Return the error of a call, as a worker stores it."""
    try:
        call(url, **options)
    except Exception as exc:  # noqa: BLE001 - each library has its own
        return outcomes.describe(exc)
    pytest.fail("the call succeeded")


def own_call(url, **options):
    async def send():
        with closing(http_client.shared_client()):
            await http.Call("run", url, "POST", **options).send()

    try:
        asyncio.run(send())
    finally:
        http_client._shared.clear()


def with_requests(url):
    with requests.Session() as session:
        session.trust_env = False
        session.post(url, timeout=30).raise_for_status()


def with_httpx(url):
    httpx.post(url, trust_env=False, timeout=30).raise_for_status()


def with_pycurl(url):
    with closing(pycurl.Curl()) as curl:
        curl.setopt(pycurl.URL, url)
        curl.setopt(pycurl.PROXY, "")
        curl.perform()


def with_curl(url):
    need("curl", there=shutil.which("curl"))
    process = subprocess.run(["curl", "-sS", "--noproxy", "*", url], capture_output=True, text=True, check=False)
    raise RuntimeError(process.stderr)


@pytest.mark.parametrize("call", [own_call, with_requests, with_httpx])
@pytest.mark.parametrize(("status", "is_shared"), [(503, True), (429, True), (404, False)])
def test_a_status_is_a_cause_if_it_concerns_the_whole_host(sink, call, status, is_shared):
    sink.statuses = [status]
    cause = causes.failure_cause(error_of(call, f"{sink.url}/a?b=1"))
    assert cause == (f"{sink.url} answers {status}" if is_shared else None)


@pytest.mark.parametrize("call", [own_call, with_requests, with_pycurl, with_curl])
def test_a_refused_connection_has_the_same_cause_in_each_library(listener, call):
    error = error_of(call, f"http://{address(listener)}/a")
    assert causes.failure_cause(error) == f"{address(listener)} cannot be reached"


def test_a_name_without_an_address_is_a_cause():
    name = "a..invalid"  # Python rejects the empty label, so no name server is asked
    assert causes.failure_cause(error_of(own_call, f"http://{name}/")) == f"{name} cannot be resolved"


def test_a_private_address_is_a_cause(sink, configure):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="off")
    assert causes.failure_cause(error_of(own_call, sink.url)) == "127.0.0.1 is not a public address"


def test_a_host_that_hangs_is_a_cause(listener):
    listener.listen()
    error = error_of(own_call, f"http://{address(listener)}/", timeout=0.2)
    assert causes.failure_cause(error) == f"{address(listener)} does not answer in time"


@pytest.mark.parametrize(("scheme", "problem"), [("http", "closes connections"), ("https", "has a problem with TLS")])
def test_a_host_that_hangs_up_is_a_cause(listener, scheme, problem):
    def hang_up():
        with listener.accept()[0] as connection:
            connection.recv(65_536)

    listener.listen()
    server = threading.Thread(target=hang_up, daemon=True)
    server.start()
    error = error_of(own_call, f"{scheme}://{address(listener)}/")
    server.join()
    assert causes.failure_cause(error) == f"{address(listener)} {problem}"


def test_an_unreachable_proxy_is_the_cause_without_its_password(sink, listener, configure):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on", PUNCTUAL_HTTP_PROXY=f"http://user:hunter2@{address(listener)}")
    assert causes.failure_cause(error_of(own_call, sink.url)) == f"{address(listener)} cannot be reached"


def test_a_response_that_quotes_another_error_gives_no_cause(sink):
    sink.statuses = [404]
    error = error_of(own_call, sink.url)
    error["message"] += "Failed to connect to db.example:5432"
    assert causes.failure_cause(error) is None
