"""TCP proxies: how their faults affect the programs that they connect."""

import contextlib
import socket
import threading
import time

import pytest

from drill import tcp_proxy


@pytest.fixture
def link():
    """A proxy for a server that sends back each message."""

    def answer(client):
        with client, contextlib.suppress(OSError):
            while data := client.recv(1000):
                client.sendall(data)

    def accept():
        while True:
            try:
                client, _ = server.accept()
            except OSError:
                return
            threading.Thread(target=answer, args=(client,), daemon=True).start()

    server = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=accept, daemon=True).start()
    proxy = tcp_proxy.Link(server.getsockname())
    yield proxy
    proxy.close()
    server.shutdown(socket.SHUT_RDWR)
    server.close()


@pytest.fixture
def client(link):
    with socket.create_connection(("127.0.0.1", link.port), timeout=5) as connection:
        assert send_and_receive(connection, b"before") == b"before"
        yield connection


def send_and_receive(client, text):
    client.sendall(text)
    return client.recv(1000)


def is_closed(client):
    """Return whether the other end has closed the connection, with or without an error."""
    try:
        return client.recv(1000) == b""
    except ConnectionError:
        return True


def test_a_cut_link_closes_open_and_new_connections(link, client):
    with link.cut():
        assert is_closed(client)
        with socket.create_connection(("127.0.0.1", link.port), timeout=5) as new_connection:
            assert is_closed(new_connection)
    with socket.create_connection(("127.0.0.1", link.port), timeout=5) as connection:
        assert send_and_receive(connection, b"after") == b"after"


def test_a_silent_link_delivers_data_when_it_is_repaired(link, client):
    with link.silent():
        client.sendall(b"within")
        client.settimeout(0.3)
        with pytest.raises(TimeoutError):
            client.recv(1000)
    client.settimeout(5)
    assert client.recv(1000) == b"within"


def test_a_silent_link_accepts_connections_and_serves_them_when_it_is_repaired(link):
    with link.silent():
        connection = socket.create_connection(("127.0.0.1", link.port), timeout=5)
        connection.sendall(b"hello")
    with connection:
        assert connection.recv(1000) == b"hello"


def test_a_slow_link_delays_both_directions(link, client):
    with link.slow(0.2):
        started_at = time.monotonic()
        assert send_and_receive(client, b"slowly") == b"slowly"
        assert time.monotonic() - started_at >= 0.4
    durations = []
    for _ in range(5):
        started_at = time.monotonic()
        assert send_and_receive(client, b"quickly") == b"quickly"
        durations.append(time.monotonic() - started_at)
    assert min(durations) < 0.4


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("postgresql+psycopg://postgres@/x?host=%2Ftmp%2Fpg&port=5432", "/tmp/pg/.s.PGSQL.5432"),
        ("postgresql+psycopg://a:b@db:5433/x", ("db", 5433)),
    ],
)
def test_a_link_to_postgresql_connects_to_its_socket_or_its_port(url, target):
    link, proxied_url = tcp_proxy.database(url)
    assert link.target == target
    assert f"127.0.0.1:{link.port}/x" in proxied_url
    link.close()


def test_a_link_to_a_server_keeps_the_credentials_and_the_path_of_its_url():
    link, proxied_url = tcp_proxy.server("amqp://guest:p%2F@rabbit/vhost")
    assert link.target == ("rabbit", 5672)
    assert proxied_url == f"amqp://guest:p%2F@127.0.0.1:{link.port}/vhost"
    link.close()
