"""With HTTP/2, a call is sent again only if the host has refused it unprocessed."""

import asyncio

import pytest
from tls_hosts import HTTP_1_1_REQUIRED, INTERNAL_ERROR, REFUSED_STREAM, get, serving, until

from app import messages
from app.outgoing import http_client, safe_http
from app.outgoing.exchange import RequestFailed


def in_sequence(folder, script, count, **options):
    """Make calls one after the other. Return their statuses or errors, and the version of each request."""

    async def calls():
        outcomes = []
        async with serving(folder, http2=True, script=script) as host, http_client.Client() as client:
            for _ in range(count):
                try:
                    outcomes.append((await get(client, host.url, **options)).status)
                except (RequestFailed, TimeoutError):
                    outcomes.append("failed")
        return outcomes, host.requests

    return asyncio.run(calls())


def test_a_refused_call_is_sent_again(trusted):
    assert in_sequence(trusted, ["answer", REFUSED_STREAM], 2) == ([200, 200], ["HTTP/2"] * 3)


def test_a_call_that_is_always_refused_falls_back_to_http1(trusted):
    assert in_sequence(trusted, [REFUSED_STREAM] * 100, 1) == ([200], ["HTTP/2"] * 6 + ["HTTP/1.1"])


def test_a_host_that_demands_http1_gets_it(trusted):
    assert in_sequence(trusted, [HTTP_1_1_REQUIRED], 2) == ([200, 200], ["HTTP/2", "HTTP/1.1", "HTTP/1.1"])


@pytest.mark.parametrize("fault", ["close", "ignore", INTERNAL_ERROR])
def test_a_call_that_may_have_been_processed_fails_and_the_next_one_has_its_own_connection(trusted, fault):
    outcomes, requests = in_sequence(trusted, ["answer", fault], 3, timeout=2 if fault == "ignore" else 60)
    assert outcomes == [200, "failed", 200]
    assert requests == ["HTTP/2", "HTTP/2", "HTTP/1.1"]


def test_a_refusal_permits_only_one_repetition(trusted):
    assert in_sequence(trusted, ["answer", REFUSED_STREAM, "close"], 2) == ([200, "failed"], ["HTTP/2"] * 3)


def test_the_setting_turns_http2_off(trusted, configure):
    configure(PUNCTUAL_HTTP2="off")
    assert in_sequence(trusted, [], 1) == ([200], ["HTTP/1.1"])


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
