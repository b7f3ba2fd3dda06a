"""The rules that keep tests on this machine.

Only the decision sees foreign addresses. Sockets get a listener on loopback that the test declares foreign, so that
nothing can leave the machine even if the rules are broken.
"""

import os
import select
import socket
import subprocess
import sys
from contextlib import closing

import httpx
import pycurl
import pytest
from support import loopback
from support.stores import ROOT

from app.outgoing import exchange, http_client


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.50", "::1", "::ffff:127.0.0.1", "localhost"])
def test_loopback_is_allowed(host):
    assert loopback.is_allowed(host)


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "192.0.2.1", "::ffff:192.0.2.1", "fe80::1%lo", "name.example"])
def test_other_hosts_are_not_allowed(host):
    assert not loopback.is_allowed(host)


@pytest.fixture
def foreign(monkeypatch):
    """The address of a listener that counts as foreign. No connection may arrive."""
    with socket.create_server(("127.0.0.1", 0)) as listener, monkeypatch.context() as patch:
        patch.setattr(loopback, "is_allowed", lambda _: False)
        yield listener.getsockname()
        assert not select.select([listener], [], [], 0)[0]


@pytest.mark.parametrize(("method", "data"), [("connect", []), ("connect_ex", []), ("bind", []), ("sendto", [b"x"])])
def test_a_socket_is_refused_and_reported(foreign, method, data):
    with socket.socket() as client, pytest.raises(PermissionError, match="must stay on loopback"):
        getattr(client, method)(*data, foreign)
    assert loopback.take_refusals() == [f"{method} '127.0.0.1', port {foreign[1]}"]


def test_a_foreign_name_does_not_resolve(foreign):
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo("localhost", None)


def test_libcurl_is_refused_and_reported_even_if_punctual_allows_the_address(foreign):
    with pytest.raises(exchange.RequestFailed):
        http_client.post(httpx.URL(f"http://127.0.0.1:{foreign[1]}"), {}, b"", 10, allow_private=True)
    assert set(loopback.take_refusals()) == {f"libcurl '127.0.0.1', port {foreign[1]}"}


def test_libcurl_is_refused_without_a_callback_of_the_caller(foreign):
    with closing(pycurl.Curl()) as curl:
        curl.setopt(pycurl.URL, f"http://127.0.0.1:{foreign[1]}")
        curl.setopt(pycurl.PROXY, "")
        curl.setopt(pycurl.TIMEOUT, 10)
        with pytest.raises(pycurl.error):
            curl.perform()
    assert set(loopback.take_refusals()) == {f"libcurl '127.0.0.1', port {foreign[1]}"}


@pytest.mark.slow
def test_a_test_fails_if_its_child_process_was_refused_and_nobody_noticed(foreign, tmp_path):
    forbid_all = "from support import loopback; loopback.is_allowed = lambda _: False"
    child = f"{forbid_all}; import socket; socket.socket().connect({foreign})"
    test = f"import subprocess, sys\ndef test_careless(): subprocess.run([sys.executable, '-c', {child!r}])"
    (tmp_path / "test_careless.py").write_text(test)
    env = os.environ | {"PYTHONPATH": f"{ROOT}/tests:{ROOT}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "pytest_timeout", "-p", "conftest"]
    output = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False).stdout
    assert "1 passed, 1 error" in output
    assert f"tried to leave this machine: connect '127.0.0.1', port {foreign[1]}" in output
