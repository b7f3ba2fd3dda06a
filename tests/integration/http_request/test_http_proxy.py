"""Calls through PUNCTUAL_HTTP_PROXY, and the authorities that they trust."""

import base64
import select
import socket
import socketserver
import subprocess
import threading
from contextlib import suppress

import pytest

from app.outgoing import exchange, http_client, route, safe_http

OK = b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok"


def post(url, *, allow_private=False):
    return http_client.post(safe_http.parse(url), {}, b"", 20, allow_private=allow_private).body


def unknown():
    raise socket.gaierror


@pytest.fixture
def proxy(server, configure, resolver):
    """Run a proxy that answers plain requests itself, and leads every tunnel to `server`. Return its requests."""
    seen = []

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self):
            seen.append(self.request.recv(65536))
            if not seen[-1].startswith(b"CONNECT"):
                self.request.sendall(OK)
                return
            self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            with socket.create_connection(server.server_address) as receiver, suppress(ConnectionError):
                other = {receiver: self.request, self.request: receiver}
                while (ready := select.select(list(other), [], [], 20)[0]) and (data := ready[0].recv(65536)):
                    other[ready[0]].sendall(data)

    server.answers["/"] = OK
    resolver[0].update({"name.example": [unknown], "inside.example": [["127.0.0.1"]]})
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.05,), daemon=True).start()
        configure(PUNCTUAL_HTTP_PROXY=f"http://me:a%2Fb@127.0.0.1:{listener.server_address[1]}")
        yield seen
        listener.shutdown()
    route.authorities.cache_clear()


def test_the_proxy_gets_its_password_and_the_environment_cannot_bypass_it(proxy, url, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    assert post(url, allow_private=True) == b"ok"
    assert proxy[0].startswith(f"POST {url}/ ".encode())
    assert base64.b64encode(b"me:a/b") in proxy[0]


def test_a_tunnel_checks_the_certificate_with_the_authorities_in_ssl_cert_dir(proxy, server, tls, monkeypatch):
    with pytest.raises(exchange.RequestFailed, match="self-signed"):
        post("https://name.example/")
    name = subprocess.check_output(["openssl", "x509", "-noout", "-hash", "-in", tls], text=True).strip()
    tls.with_name(f"{name}.0").symlink_to(tls)
    monkeypatch.setenv("SSL_CERT_DIR", str(tls.parent))
    route.authorities.cache_clear()
    assert post("https://name.example/") == b"ok"
    assert proxy[-1].startswith(b"CONNECT name.example:443 ")
    assert "Proxy-Authorization" not in server.seen[0][1]


@pytest.mark.parametrize("host", ["127.0.0.1", "127.1", "127.0.0.1.", "localhost", "inside.example"])
def test_private_hosts_do_not_reach_the_proxy(proxy, server, host):
    with pytest.raises(safe_http.AddressRefused):
        post(f"http://{host}:{server.server_address[1]}/")
    assert proxy == []


@pytest.mark.parametrize(("domain", "proxied"), [("example", 0), (".inside.example", 0), ("side.example", 1)])
def test_listed_domains_are_called_directly(proxy, server, configure, domain, proxied):
    configure(PUNCTUAL_HTTP_NO_PROXY=domain)
    assert post(f"http://inside.example:{server.server_address[1]}/", allow_private=True) == b"ok"
    assert (len(proxy), len(server.seen)) == (proxied, 1 - proxied)
