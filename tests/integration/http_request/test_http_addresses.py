"""Which addresses `http.request` connects to. All are on loopback; test_safe_http.py has the others."""

import socket
import threading
from pathlib import Path

import pytest
from http_calls import PUBLIC, call, two_calls

from app.outgoing import http_client
from app.outgoing.exchange import RequestFailed
from app.outgoing.safe_http import AddressRefused, UrlRefused

HOSTS = (Path(__file__).parent / "loopback_hosts.txt").read_text().split()
FORMS = [
    "http://user:word@127.0.0.1:{port}/",
    "http://name.example@127.0.0.1:{port}/",
    "http://name.example:80@127.0.0.1:{port}/",
    "http://127.0.0.1:{port}\\@name.example/",
    "http://127.0.0.1:{port}#@name.example/",
    "http://127.0.0.1:{port}?@name.example/",
    "http:127.0.0.1:{port}/",
    "http:/127.0.0.1:{port}/",
    "http:///127.0.0.1:{port}/",
    "http:\\\\127.0.0.1:{port}/",
    "//127.0.0.1:{port}/",
    "127.0.0.1:{port}/",
    "ftp://127.0.0.1:{port}/",
    "gopher://127.0.0.1:{port}/_GET",
    "file://127.0.0.1/etc/passwd",
    "HTTP://127.0.0.1:{port}/",
    "https://127.0.0.1:{port}/",
    "https://localhost:{port}/",
    " http://127.0.0.1:{port}/",
    "http://127.0.0.1:{port}/\r\nHost: name.example",
    "http://127.0.0.1:{port}\t/",
    "http://127.0.0.1\0.name.example:{port}/",
]
pytestmark = pytest.mark.usefixtures("migrated")


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_the_listener_notices_connections(allowed, listener, host):
    call(f"http://{host}:{listener.port}/")
    assert listener.visited == [host.strip("[]")]


@pytest.mark.parametrize("form", [f"http://{host}:{{port}}/" for host in HOSTS] + FORMS)
def test_no_spelling_of_a_loopback_address_causes_a_connection(listener, resolver, form):
    for name in ("127.0.0.1.", "localhost.", "ip6-localhost", "localhost.localdomain"):  # only some systems know them
        resolver[0][name] = [["127.0.0.1"]]
    with pytest.raises(UrlRefused):
        call(form.format(port=listener.port))
    assert listener.visited == []


def test_an_address_that_libcurl_reads_differently_than_the_lookup_is_refused(public, listener, resolver):
    resolver[0]["127.1"] = [[PUBLIC]]
    with pytest.raises(AddressRefused, match=r"127\.0\.0\.1"):
        call(f"http://127.1:{listener.port}/")
    assert listener.visited == []


@pytest.mark.parametrize("proxy", ["http_proxy", "ALL_PROXY", "all_proxy"])
def test_proxies_from_the_environment_are_not_used(allowed, server, url, listener, monkeypatch, proxy):
    for name in ("no_proxy", "NO_PROXY", "http_proxy", "all_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(proxy, f"http://127.0.0.1:{listener.port}")
    call(url)
    assert (len(server.seen), listener.visited) == (1, [])


def test_a_name_with_one_private_address_is_refused(public, listener, resolver):
    resolver[0]["name.example"] = [[PUBLIC, "127.0.0.1"]]
    with pytest.raises(AddressRefused, match=r"127\.0\.0\.1 is not a public address"):
        call(f"http://name.example:{listener.port}/")
    assert listener.visited == []


def test_a_name_is_resolved_once_and_the_checked_address_is_used(public, listener, resolver):
    """Otherwise DNS rebinding would be possible: first a public address, then a private one."""
    answers, lookups = resolver
    answers["name.example"] = [[PUBLIC], ["127.0.0.1"]]
    call(f"http://name.example:{listener.port}/")
    assert (lookups, listener.visited) == (["name.example"], [PUBLIC])


def test_every_lookup_is_checked_again(public, listener, resolver, monkeypatch):
    monkeypatch.setattr(http_client, "DNS_CACHE_TTL", 0)
    answers, lookups = resolver
    answers["name.example"] = [[PUBLIC], ["127.0.0.1"], [PUBLIC, "127.0.0.1"], ["::ffff:127.0.0.1"]]
    call(f"http://name.example:{listener.port}/")
    for _ in range(3):
        with pytest.raises(AddressRefused):
            call(f"http://name.example:{listener.port}/")
    assert (len(lookups), listener.visited) == (4, [PUBLIC])


def test_a_connection_that_an_operator_allowed_to_a_private_address_is_not_reused_for_checked_calls(
    public, keeping, resolver, monkeypatch
):
    """Connections are pooled by host name, so the second call could reuse the connection of the first one."""
    port, requests = keeping
    monkeypatch.setattr(http_client, "DNS_CACHE_TTL", 0)
    resolver[0]["name.example"] = [["127.0.0.1"], [PUBLIC]]
    with pytest.raises(AddressRefused, match=r"127\.0\.0\.1"):
        two_calls(f"http://name.example:{port}/", second_may_be_private=False)
    assert len([request for request in requests if request]) == 1


def test_if_an_address_refuses_the_connection_the_next_one_is_used(allowed, server, resolver):
    resolver[0]["name.example"] = [["::1", "127.0.0.2", "127.0.0.1"]]
    assert call(f"http://name.example:{server.server_address[1]}/")["status"] == 200


def test_the_error_names_a_host_that_cannot_be_reached(allowed, resolver):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
        resolver[0]["name.example"] = [["127.0.0.1", "127.0.0.2"]]
        with pytest.raises(RequestFailed, match=rf"name\.example:{port}"):
            call(f"http://name.example:{port}/")


def test_the_error_names_a_host_that_cannot_be_resolved(resolver):
    def fail():
        raise socket.gaierror(-2, "Name or service not known")

    resolver[0]["name.example"] = [fail]
    with pytest.raises(RequestFailed, match=r"name\.example cannot be resolved: .*Name or service not known"):
        call("http://name.example/")


def test_a_lookup_that_does_not_end_is_stopped_at_the_timeout(resolver):
    release = threading.Event()
    resolver[0]["name.example"] = [lambda: release.wait(30) and []]
    with pytest.raises(TimeoutError, match=r"did not end within 0\.2 s: the lookup of name\.example"):
        call("http://name.example/", timeout=0.2)
    release.set()


def test_a_private_address_is_called_if_the_setting_allows_it(allowed, server, url):
    assert call(f"{url}/path")["status"] == 200
    assert [path for path, *_ in server.seen] == ["/path"]
