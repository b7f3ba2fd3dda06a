"""A silent host makes a caller wait only once, and is used again when it is back.

The tests count the connections that their own thread opens, because the checks in the background delay nobody.
"""

import os
import socket
import threading
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psycopg
import pytest
from celery import Celery
from psycopg.conninfo import conninfo_to_dict
from pydantic import SecretStr
from sqlalchemy import make_url
from support.callers import signed_in

from app import db, settings
from app.broker import celery_app
from app.broker import connections as broker_connections
from app.broker.publisher import Publisher
from app.db import connections
from app.dispatch import wakeup
from app.messages import Message, RunReference
from app.redis import clients
from drill import tcp_proxy
from punctual.celery.shared import failover
from punctual.execution import hosts

pytestmark = [pytest.mark.real_clock, pytest.mark.real_timeouts, pytest.mark.slow]


@pytest.fixture
def link_to():
    with ExitStack() as stack:

        def create(url):
            link, through = (tcp_proxy.database if url.startswith("postgres") else tcp_proxy.server)(url)
            stack.callback(link.close)
            return link, through

        yield create


@pytest.fixture
def dialled(monkeypatch):
    """The ports to which the test's thread has begun to connect."""
    ports, thread = [], threading.current_thread()
    by_python, by_libpq = socket.socket.connect, psycopg.Connection._connect_gen.__func__

    def connect(sock, address):
        if threading.current_thread() is thread:
            ports.append(address[1])
        return by_python(sock, address)

    def connect_gen(kind, conninfo, **options):
        if threading.current_thread() is thread:
            ports.append(int(conninfo_to_dict(conninfo).get("port", 0)))
        return by_libpq(kind, conninfo, **options)

    monkeypatch.setattr(socket.socket, "connect", connect)
    monkeypatch.setattr(psycopg.Connection, "_connect_gen", classmethod(connect_gen))
    return ports


@pytest.fixture
def two_hosts(database, link_to):
    """Two links to PostgreSQL, and an engine whose URL names both."""
    (first, url), (second, _) = link_to(database), link_to(database)
    [url] = settings.split_urls(url.replace(f":{first.port}/", f":{first.port},127.0.0.1:{second.port}/"))
    engine = db.make_engine(SecretStr(url))
    yield first, second, engine
    engine.dispose()


def new_port(engine):
    engine.dispose()
    with closing(engine.raw_connection()) as connection:
        return connection.driver_connection.info.port


def test_a_silent_postgresql_host_is_left_out_until_it_is_back(two_hosts, dialled, eventually, monkeypatch):
    first, second, engine = two_hosts
    monkeypatch.setattr(hosts, "SPARE_CHECK_INTERVAL", 0)
    with first.silent():
        assert [new_port(engine) for _ in range(3)] == [second.port] * 3
        with second.cut(), pytest.raises(Exception, match="timeout expired"):  # as during a failover
            new_port(engine)
        assert dialled.count(first.port) == 1
    assert eventually(lambda: new_port(engine) == first.port)


def test_pooled_connections_to_a_replaced_primary_are_dropped_unused(two_hosts):
    first, second, engine = two_hosts
    old = engine.raw_connection()
    with first.silent(), closing(engine.raw_connection()):
        old.close()
        with closing(engine.raw_connection()) as pooled:
            assert pooled.driver_connection.info.port == second.port


def test_a_silent_address_of_a_host_name_is_left_out(database, link_to, dialled, monkeypatch):
    link, url = link_to(database)
    parameters = make_url(url).translate_connect_args(username="user", database="dbname") | {"host": "db.test"}
    found = [socket.getaddrinfo(address, link.port)[0] for address in ("127.0.0.2", "127.0.0.1")]
    usual = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *args, **options: found if host == "db.test" else usual(host, *args, **options),
    )
    with socket.create_server(("127.0.0.2", link.port)):
        for _ in range(3):
            connections.connect(**parameters, connect_timeout=3).close()
    assert dialled.count(link.port) == 1 + 3


@pytest.fixture
def use_broker(migrated, monkeypatch):
    def use(url):
        for setting in ("broker_read_url", "broker_write_url"):
            monkeypatch.setattr(celery_app.celery_app.conf, setting, url)

    yield use
    with celery_app.celery_app.connection_for_write(os.environ["BROKER_URL"]) as connection:
        connection.default_channel.queue_delete("test.hosts")


def batch():
    reference = RunReference(run=uuid4(), task=uuid4(), slot=datetime.now(UTC), attempt=1)
    return [
        Message(
            reference=reference,
            target="debug.echo",
            args=[],
            kwargs={},
            queue="test.hosts",
            priority=5,
            timeout=timedelta(minutes=1),
        )
    ]


def broker_port():
    with broker_connections.open_connection() as connection:
        return connection.port


def test_silent_broker_addresses_are_left_out_until_they_are_back(
    use_broker, link_to, dialled, eventually, monkeypatch
):
    (first, second, third), urls = zip(*(link_to(os.environ["BROKER_URL"]) for _ in range(3)), strict=True)
    use_broker(";".join(urls))
    monkeypatch.setattr(hosts, "SPARE_CHECK_INTERVAL", 0)
    with first.silent(), second.silent():
        assert broker_port() == third.port
        dialled.clear()
        assert broker_port() == third.port
        with celery_app.celery_app.connection_for_write() as of_celery:
            of_celery.connect()
        assert set(dialled) == {third.port}
    assert eventually(lambda: broker_port() == first.port)


def test_only_one_publisher_waits_for_a_silent_broker(use_broker, link_to, dialled, eventually):
    link, url = link_to(os.environ["BROKER_URL"])
    use_broker(url)
    with closing(Publisher()) as first, closing(Publisher()) as second:
        assert first.publish(batch())
        assert second.publish(batch())
        with link.silent():
            assert not first.publish(batch())
            dialled.clear()
            assert not second.publish(batch())
            assert not second.is_connected()
            assert broker_connections.depths(["default"]) == {"default": None}
            assert link.port not in dialled
        assert eventually(lambda: first.publish(batch()) and second.is_connected())


def test_publishing_pauses_if_a_node_accepts_connections_but_confirms_nothing(
    rabbitmq, use_broker, eventually, monkeypatch
):
    with closing(Publisher()) as publisher:
        assert publisher.publish(batch())
        publisher.channel.events["basic_ack"].clear()
        with monkeypatch.context() as frozen:
            frozen.setattr("app.clock.monotonic", lambda: 1.0)
            assert not publisher.publish(batch())
            assert not publisher.publish(batch())
            assert not publisher.is_connected()
        assert eventually(lambda: publisher.publish(batch()))


def test_an_app_tries_a_silent_address_last_and_keeps_its_settings(migrated, link_to, dialled):
    (first, one), (second, two) = link_to(os.environ["BROKER_URL"]), link_to(os.environ["BROKER_URL"])
    app = Celery("shop", set_as_current=False)
    app.conf.update(broker_write_url=f"{one};{two}", broker_transport_options={"socket_timeout": 3})

    def port():
        with app.connection_for_write() as connection:
            failover.connect_app(connection)
            return connection.port

    with first.silent():
        assert port() == second.port
        dialled.clear()
        assert port() == second.port
        assert first.port not in dialled
        assert app.connection_for_write().port == first.port
    with second.cut():
        assert port() == first.port


@pytest.mark.parametrize("form", ["redis://{0}", "redis://{0},{1},{2}", "redis-sentinel://{0},{1},{2}/main"])
def test_only_the_first_request_waits_for_a_silent_redis(app_with, dialled, monkeypatch, form):
    monkeypatch.setattr(hosts, "CHECK_INTERVAL", 0)
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
        clients.client.cache_clear()
        wakeup.wakeup_sender.cache_clear()
        url = form.format(*(f"127.0.0.1:{port}" for port in ports))
        client = signed_in(app_with(REDIS_URL=url, PUNCTUAL_RATE_LIMIT_PER_KEY="50"))
        assert client.get("/api/v1/tasks").status_code == 200
        assert ports[0] in dialled
        assert "sentinel" not in form or [dialled.count(port) for port in ports] == [1, 1, 1]
        dialled.clear()
        for _ in range(3):
            answer = client.post("/api/v1/tasks", json={"target": "debug.echo", "schedule": {"type": "now"}})
            assert answer.status_code == 201
        assert not set(ports) & set(dialled)
