"""With HTTP/2, a call is sent again only if a GOAWAY of its connection excludes it."""

import asyncio
import os
import socket

import httpx
import psutil
import pytest
from tls_hosts import HTTP_1_1_REQUIRED, INTERNAL_ERROR, REFUSED_STREAM, get, serving, until

from app import messages, settings
from app.outgoing import http_client, safe_http
from app.outgoing.exchange import RequestFailed

pytestmark = pytest.mark.usefixtures("offered_http2")


def in_sequence(folder, script, count, **options):
    """Make calls one after the other. Return their statuses or errors, and the version of each request."""

    async def calls():
        outcomes = []
        async with serving(folder, http2=True, script=script) as host, http_client.Client() as client:
            for _ in range(count):
                timeout = 2 if host.script[:1] == ["ignore"] else 60
                try:
                    outcomes.append((await get(client, host.url, timeout=timeout, **options)).status)
                except (RequestFailed, TimeoutError):
                    outcomes.append("failed")
        return outcomes, host.requests

    return asyncio.run(calls())


def test_an_excluded_call_is_sent_again(trusted):
    assert in_sequence(trusted, ["answer", "exclude"], 2) == ([200, 200], ["HTTP/2"] * 3)


def test_a_call_that_is_always_excluded_falls_back_to_http1(trusted):
    assert in_sequence(trusted, ["exclude"] * 100, 1) == ([200], ["HTTP/2"] * 6 + ["HTTP/1.1"])


@pytest.mark.parametrize("fault", ["close", "ignore", "include", INTERNAL_ERROR, REFUSED_STREAM, HTTP_1_1_REQUIRED])
def test_a_call_that_may_have_been_processed_fails_and_the_next_one_has_its_own_connection(trusted, fault):
    outcomes, requests = in_sequence(trusted, ["answer", fault], 3)
    assert outcomes == [200, "failed", 200]
    assert requests == ["HTTP/2", "HTTP/2", "HTTP/1.1"]


@pytest.mark.parametrize("fault", ["close", REFUSED_STREAM])
def test_a_goaway_permits_no_repetition_on_another_connection(trusted, fault):
    assert in_sequence(trusted, ["exclude", fault], 1) == (["failed"], ["HTTP/2"] * 2)


@pytest.mark.parametrize("fault", [REFUSED_STREAM, HTTP_1_1_REQUIRED])
def test_a_refused_webhook_is_sent_once_and_its_error_names_the_setting(trusted, fault):
    async def calls():
        async with serving(trusted, http2=True, script=[fault]) as host:
            with pytest.raises(RequestFailed, match="PUNCTUAL_HTTP2"):
                await asyncio.to_thread(http_client.post, httpx.URL(host.url), {}, b"{}", 60, allow_private=True)
            return host.requests

    assert asyncio.run(calls()) == ["HTTP/2"]


@pytest.mark.parametrize(
    ("value", "version"),
    [
        ("", "HTTP/1.1"),
        ("off", "HTTP/1.1"),
        ("api.example.com,0.0.1,127.0.0.1:1", "HTTP/1.1"),
        ("api.example.com, 127.0.0.1", "HTTP/2"),
        ("127.0.0.1:{port}", "HTTP/2"),
    ],
)
def test_the_setting_chooses_the_hosts_that_get_http2(trusted, configure, value, version):
    async def calls():
        async with serving(trusted, http2=True) as host, http_client.Client() as client:
            configure(PUNCTUAL_HTTP2=value.format(port=httpx.URL(host.url).port))
            await get(client, host.url)
            return host.requests

    assert asyncio.run(calls()) == [version]


def read_setting(value):
    return settings.Settings.read(os.environ | {"PUNCTUAL_HTTP2": value}).PUNCTUAL_HTTP2


def test_the_setting_accepts_each_spelling_of_a_switch_or_a_host():
    assert {read_setting(value) for value in ("on", "ON", "True", "t", "yes", "Y", "1")} == {True}
    assert {read_setting(value) for value in ("off", "Off", "false", "F", "no", "n", "0")} == {False}
    assert read_setting("API.example.com, intranet:8443,::1,") == ("api.example.com", "intranet:8443", "::1")


@pytest.mark.parametrize(
    "value",
    ["https://a.example", "*.example.com", "a.example b.example", "10.0.0.0/8", "on,a.example", "a.example:99999"],
)
def test_the_setting_rejects_an_entry_that_can_match_no_host(value):
    with pytest.raises(ValueError, match=r"^PUNCTUAL_HTTP2: must be on, off, or hosts"):
        read_setting(value)


@pytest.mark.parametrize("http2", ["off", "on"])
def test_a_connection_has_tcp_keepalive(trusted, configure, http2):
    configure(PUNCTUAL_HTTP2=http2)

    async def options():
        async with serving(trusted, http2=True) as host, http_client.Client() as client:
            await get(client, host.url)
            address = host.writers[0].get_extra_info("peername")
            [descriptor] = [each.fd for each in psutil.Process().net_connections() if each.laddr == address]
            with socket.socket(fileno=os.dup(descriptor)) as connection:
                return connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)

    assert asyncio.run(options())


def test_a_call_with_the_header_connection_uses_http1(trusted):
    assert in_sequence(trusted, [], 1, headers={"Connection": "close"}) == ([200], ["HTTP/1.1"])


def test_the_log_of_libcurl_is_not_printed(trusted, capfd):
    assert in_sequence(trusted, [], 2, headers={"Authorization": "Bearer 12345678"})[0] == [200, 200]
    assert capfd.readouterr() == ("", "")


def test_a_cancelled_call_does_not_end_the_others_on_its_connection(trusted):
    async def calls():
        async with serving(trusted, http2=True, script=["ignore"] * 2) as host, http_client.Client() as client:
            cancelled, other = get(client, host.url), get(client, host.url)
            await until(lambda: len(host.requests) == 2)
            cancelled.cancel()
            assert (await get(client, host.url)).status == 200
            assert (host.connections, other.done()) == (1, False)
            other.cancel()
            await asyncio.wait([cancelled, other])

    asyncio.run(calls())


def test_a_call_cannot_use_the_open_connection_to_a_private_address(trusted, monkeypatch):
    async def calls():
        async with serving(trusted, http2=True) as host, http_client.Client() as client:
            await get(client, host.url)

            async def unchecked(*_, **__):  # only the handle's own check remains
                return ["127.0.0.1"]

            monkeypatch.setattr(client, "_find", unchecked)
            with pytest.raises(safe_http.AddressRefused):
                await get(client, host.url, allow_private=False)
            return host.requests

    assert asyncio.run(calls()) == ["HTTP/2"]


def test_a_host_is_named_as_in_its_url():
    assert messages.authority("https://API.example.com:8443/a//b?c") == "api.example.com:8443"
