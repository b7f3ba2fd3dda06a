"""A libcurl handle serves many calls, and carries nothing from one to the next."""

import pytest
from http_calls import PUBLIC, call

from app.outgoing import http_client
from app.outgoing.safe_http import AddressRefused
from app.outgoing.transfers import Transfers

pytestmark = pytest.mark.usefixtures("migrated", "allowed")


@pytest.fixture(autouse=True)
def one_handle(monkeypatch):
    """Check that all calls of a test have used the same handle."""
    handles, perform = [], Transfers.perform
    monkeypatch.setattr(Transfers, "perform", lambda self, curl: handles.append(curl) or perform(self, curl))
    yield
    assert len(handles) > len(set(handles)) == 1


@pytest.mark.parametrize("private_method", ["GET", "POST"])
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_no_header_cookie_body_or_response_reaches_the_next_call(server, url, method, private_method):
    server.answers["/private"] = b"HTTP/1.0 200 OK\r\nSet-Cookie: session=1; Path=/\r\n\r\nprivate"
    fresh = call(url, method=method)
    call(
        f"{url}/private", method=private_method, headers={"Authorization": "Bearer 1", "Cookie": "a=1"}, json={"pin": 1}
    )
    assert call(url, method=method) == fresh
    assert server.seen[2] == server.seen[0]


def test_a_call_after_head_reads_its_body(url):
    call(url, method="HEAD", expect=[501])
    assert call(url)["body"] == "xxxxx"


def test_the_next_call_uses_the_new_address_of_a_host(listener, resolver, monkeypatch):
    monkeypatch.setattr(http_client, "DNS_CACHE_TTL", 0)
    resolver[0]["name.example"] = [["127.0.0.1"], ["::1"]]
    for _ in range(2):
        call(f"http://name.example:{listener.port}/")
    assert listener.visited == ["127.0.0.1", "::1"]


def test_the_next_call_has_no_permission_for_private_addresses(public, listener, resolver, configure):
    resolver[0]["127.1"] = [[PUBLIC]]  # only the handle's own check sees the address that libcurl reads
    call(f"http://127.1:{listener.port}/")
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="off")
    with pytest.raises(AddressRefused):
        call(f"http://127.1:{listener.port}/")
    assert listener.visited == ["127.0.0.1"]
