"""TLS to the broker, and the limits and permissions of RabbitMQ 4, on servers of their own."""

import subprocess
from contextlib import suppress

import amqp
import kombu
import pytest
from support.ports import free_port
from support.stores import ROOT, fetched, poll

from app import errors, settings
from app.broker import celery_app, connections, tls
from app.redis import clients
from drill import redis_cluster, services

pytestmark = pytest.mark.timeout(900)

SHORT_TIMEOUT = "consumer_timeout = 2000\n"
RABBITMQ = [pytest.param(version, marks=pytest.mark.matrix) for version in ("4.2", "4.3")]
on_any_broker = pytest.mark.parametrize("broker", [*RABBITMQ, "redis"], indirect=True)
on_rabbitmq = pytest.mark.parametrize("broker", RABBITMQ, indirect=True)


@pytest.fixture(scope="module")
def broker(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("broker")
    if request.param == "redis":
        with services.redis_with_tls(folder) as server:
            yield server
        return
    fetched(services.rabbitmq_program, request.param)
    with services.rabbitmq(folder, request.param, SHORT_TIMEOUT) as server:
        env = {f"{name}_PASSWORD": "secret" for name in ("WEB", "BEAT", "WORKER", "FLOWER_BROKER")}
        env["PUNCTUAL_EXTERNAL_TARGETS"] = "shop.*@shop, billing.*@billing.slow"
        subprocess.run(["sh", ROOT / "deploy/permissions/rabbitmq.sh"], env=server.env | env, check=True)
        yield server


@pytest.fixture
def use(monkeypatch):
    """Return a function that gives this process another broker."""
    # for busy machines
    monkeypatch.setattr(connections, "CONNECT_TIMEOUT", 60)
    monkeypatch.setattr(connections, "SHORT_TIMEOUTS", dict.fromkeys(connections.SHORT_TIMEOUTS, 60))

    def set_url(url):
        monkeypatch.setenv("BROKER_URL", url)
        settings.load.cache_clear()
        monkeypatch.setattr(celery_app, "celery_app", celery_app._make_app())
        tls._refusal.end("another broker")

    yield set_url
    monkeypatch.undo()
    settings.load.cache_clear()
    celery_app.celery_app.set_current()


@on_any_broker
def test_tls_checks_the_authority_and_the_host_unless_the_url_turns_that_off(broker, use, caplog):
    other_host, untrusted = broker.url.replace("localhost", "127.0.0.1"), broker.url.partition("&ssl_ca_certs")[0]
    for url in (
        broker.url,
        f"{other_host}&ssl_check_hostname=false",
        f"{untrusted}&ssl_cert_reqs=none",
        f"{other_host};{broker.url}",
    ):
        use(url)
        connections.ping()
        with celery_app.celery_app.connection_for_write().Pool(1).acquire() as pooled:  # as for results and events
            connections.connect(pooled)
            pooled.collect()
    for url in (other_host, untrusted, broker.url.partition("?")[0]):
        use(url)
        caplog.clear()
        for _ in range(2):
            with pytest.raises(errors.Unavailable):
                connections.ping()
        assert "CERTIFICATE_VERIFY_FAILED" in caplog.text
        assert caplog.text.count(tls.REMEDY) == 1


@pytest.mark.parametrize("option", ["ssl_cert_reqs=yes", "ssl_ca_certs=/missing", "ssl_ca=x"])
def test_an_unusable_tls_option_is_named(use, option):
    with pytest.raises(SystemExit, match=f"BROKER_URL: {option.partition('=')[0]} "):
        use(f"amqps://localhost:1?{option}")


@pytest.mark.parametrize("database", [0, 1])
def test_a_redis_cluster_is_refused_as_the_broker(use, tmp_path, database):
    with redis_cluster.server(tmp_path / "node", f"cluster-enabled yes\ncluster-port {free_port()}\n") as node:
        use(f"redis://127.0.0.1:{node.port}/{database}")
        with pytest.raises(SystemExit, match="a Redis Cluster cannot be the broker"):
            celery_app.declare_queues()


def test_a_sentinel_has_tls_and_its_own_password(use, tmp_path, monkeypatch):
    with services.sentinel(tmp_path) as sentinel:
        monkeypatch.setenv("REDIS_URL", sentinel.url)
        settings.load.cache_clear()
        with clients.connect() as client:
            assert client.role()[0] == "master"


def with_one_message(connection, name):
    queue = celery_app.queue(name)(connection.default_channel)
    queue.declare()
    queue.purge()
    connection.Producer().publish({}, routing_key=name)
    poll(lambda: queue.queue_declare(passive=True).message_count == 1)
    return queue


@on_rabbitmq
@pytest.mark.parametrize("name", ["punctual", "punctual.dead"])
def test_a_message_survives_more_than_twenty_requeues(broker, name):
    with kombu.Connection(broker.plain_url) as connection:
        queue = with_one_message(connection, name)
        for _ in range(25):
            poll(queue.get).requeue()
        poll(queue.get).ack()


@on_rabbitmq
def test_a_call_that_outlasts_the_brokers_timeout_is_delivered_once(broker):
    received = []
    with kombu.Connection(broker.plain_url) as connection:
        queue = with_one_message(connection, "punctual")
        with connection.Consumer([queue], on_message=received.append), suppress(TimeoutError):
            for _ in range(3):
                connection.drain_events(timeout=8)
        assert (len(received), queue.queue_declare(passive=True).message_count) == (1, 0)
        received[0].ack()


@on_rabbitmq
def test_the_users_of_the_permissions_file_read_the_depths(broker, use, monkeypatch):
    own = ["default", "punctual", "punctual.dead"]
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "billing.*@billing.slow")
    with kombu.Connection(broker.plain_url) as connection:
        for name in (*own, "billing.slow"):
            with_one_message(connection, name)
    use(broker.url.replace("://", "://punctual_web:secret@"))
    assert connections.depths(own) == dict.fromkeys(own, 1)
    use(broker.url.replace("://", "://punctual_worker:secret@"))
    assert connections.depth("billing.slow") == 1
    use(broker.url.replace("://", "://punctual_flower:secret@"))
    with suppress(amqp.AccessRefused):  # from 4.2.6 on
        assert connections.depth("default") == 1, "a refusal must not look like a missing queue"
