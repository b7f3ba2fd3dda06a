"""Steady calls follow a changed DNS record, although the old server keeps its connections open."""

import asyncio
import ssl
import time
from contextlib import asynccontextmanager

import pytest
from tls_hosts import Host, get, until

from app.outgoing import handle, hosts, http_client, route
from deploy.server import supervisor


@asynccontextmanager
async def listening(address, port, context):
    host = Host()
    async with await asyncio.start_server(host.serve, address, port, ssl=context):
        try:
            yield host
        finally:
            for writer in host.writers:
                writer.transport.abort()


@pytest.mark.parametrize("way", ["http2", "http", "https", "proxy"])
def test_steady_calls_reach_the_new_address_while_a_long_call_continues(way, tls, resolver, configure, monkeypatch):
    monkeypatch.setattr(handle, "MAX_CONNECTION_AGE", 1)
    monkeypatch.setattr(http_client, "DNS_CACHE_TTL", 0)
    monkeypatch.setattr(route, "authorities", lambda: (str(tls), None))
    port, context = supervisor.free_port(), None
    url = f"http://name.example:{port}/"
    if way == "proxy":
        configure(PUNCTUAL_HTTP_PROXY=url)
    elif way != "http":
        configure(PUNCTUAL_HTTP2="on" if way == "http2" else "off")
        url = f"https://name.example:{port}/"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tls, tls.with_name("key.pem"))
        context.set_alpn_protocols(["h2", "http/1.1"])

    async def calls():
        async with (
            listening("127.0.0.1", port, context) as old,
            listening("::1", port, context) as new,
            http_client.Client() as client,
            asyncio.timeout(30),
        ):
            resolver[0]["name.example"] = [["127.0.0.1"]]
            old.script = ["hold"]
            long_call = get(client, url)
            await until(lambda: old.held)
            responses = [await get(client, url)]
            resolver[0]["name.example"] = [["::1"]]
            while len(new.requests) < 3:
                responses.append(await get(client, url))
                await asyncio.sleep(0.05)
            old.answer_held()
            responses.append(await long_call)
            return responses, old.requests + new.requests

    responses, requests = asyncio.run(calls())
    assert {response.status for response in responses} == {200}
    assert requests == ["HTTP/2" if way == "http2" else "HTTP/1.1"] * len(responses)


@pytest.mark.parametrize("expires_in_use", [False, True])
def test_a_call_needs_a_turn_to_replace_an_expired_connection(monkeypatch, expires_in_use):
    monkeypatch.setattr(hosts, "IDLE_TIMEOUT", 600)
    host = hosts.Host()
    host.release_connection(time.monotonic())
    host.release_connection(time.monotonic() - (70 if expires_in_use else 40))
    monkeypatch.setattr(hosts, "MAX_CONNECTION_AGE", 30)
    assert [host.take_connection(), host.take_connection()] == [True, False]
