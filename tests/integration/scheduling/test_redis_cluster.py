"""Beats, wake-ups and rate limits on a real Redis Cluster, with the users of deploy/permissions."""

import re
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import pytest
import redis
from support.ports import free_port
from support.stores import ROOT, poll

from app.dispatch import wakeup
from app.redis import clients
from beat import buckets, redbeat_entries
from beat.leases import Leases
from beat.redbeat_entries import Entries, Entry
from drill import redis_cluster
from drill.redis_cluster import ask

BUCKETS = set(range(16))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    users = re.findall(r"^user (punctual_.+)", (ROOT / "deploy/permissions/users.acl").read_text(), re.MULTILINE)
    with redis_cluster.running(tmp_path_factory.mktemp("cluster")) as running:
        for node in running.nodes:
            for user in users:
                ask(node, "ACL", "SETUSER", *re.sub(r"#\w+", ">secret", user).split())
        yield running


@pytest.fixture
def connect(cluster, configure, monkeypatch):
    """Return a function that connects as the user of a process."""
    for node in cluster.nodes:
        node.empty()
    with ExitStack() as opened:
        # Also close the client of an app's rate limits. The garbage collector may reach its socket first, and warn.
        original = clients.connect
        monkeypatch.setattr(clients, "connect", lambda **options: opened.enter_context(original(**options)))

        def as_user(process, hosts=f"127.0.0.1:{cluster.nodes[0].port}"):
            configure(REDIS_URL=f"redis://punctual_{process}:secret@{hosts}/0")
            clients.client.cache_clear()
            return clients.connect()

        yield as_user
    clients.client.cache_clear()


@pytest.mark.slow
def test_beats_share_the_buckets_and_take_over_those_of_a_beat_that_stops(connect):
    one, other = (Leases(connect("beat"), len(BUCKETS)) for _ in range(2))
    for beat in (one, other) * 2:
        beat.renew()
    assert len(one.held_buckets()) == 8
    assert other.held_buckets() == BUCKETS - one.held_buckets()
    one.release()
    other.renew()
    assert other.held_buckets() == BUCKETS


def test_entries_are_spread_over_all_nodes_and_found_after_their_slot_moved(connect, cluster):
    client, now = connect("beat"), datetime.now(UTC)
    leases, entries = Leases(client, len(BUCKETS)), Entries(client)
    leases.renew()
    tasks = {uuid4(): bucket for bucket in BUCKETS}
    by_bucket = {bucket: [Entry(task_id=task, target="debug.echo", slot=now)] for task, bucket in tasks.items()}
    assert entries.write(by_bucket, leases.tokens | {3: "lost"}, complete=True) == BUCKETS - {3}
    assert all(len(ask(node, "KEYS", "*:schedule")) >= 3 for node in cluster.nodes)
    cluster.move(redbeat_entries.lock_key(5))
    assert entries.due(BUCKETS, now, 10).tasks == {task: bucket for task, bucket in tasks.items() if bucket != 3}
    assert entries.buckets_to_rebuild(BUCKETS) == {3}


def test_a_burst_is_found_on_all_nodes_and_its_safeguard_restores_it(connect, cluster):
    client, slot = connect("beat"), datetime(2090, 1, 1, tzinfo=UTC)
    before, later = slot - timedelta(seconds=3), slot + timedelta(seconds=1)
    leases, entries = Leases(client, len(BUCKETS)), Entries(client)
    leases.renew()
    tasks = {uuid4(): bucket for bucket in BUCKETS}
    by_bucket = {bucket: [Entry(task_id=task, target="debug.echo", slot=slot)] for task, bucket in tasks.items()}
    entries.write(by_bucket, leases.tokens)
    assert entries.crowds(BUCKETS, before, later, 1, 100) == {slot: len(tasks)}
    assert entries.at(BUCKETS, slot, 100) == tasks
    entries.set_safeguard(by_bucket, slot, later)
    entries.write({bucket: [each._replace(slot=None)] for bucket, [each] in by_bucket.items()}, leases.tokens)
    assert entries.due(BUCKETS, slot, 10).tasks == {}
    assert entries.due(BUCKETS, later, 10).tasks == tasks


@pytest.mark.parametrize("process", ["web", "worker"])
def test_a_wake_up_reaches_a_beat_although_the_first_host_of_its_url_is_down(connect, cluster, process):
    beat, sender = connect("beat", f"127.0.0.1:1,127.0.0.1:{cluster.nodes[1].port}"), connect(process)
    assert beat.ping()
    with beat.pubsub() as listener:
        listener.subscribe(wakeup.CHANNEL)
        assert poll(listener.get_message)["type"] == "subscribe"
        sender.publish(wakeup.CHANNEL, "due")
        assert poll(listener.get_message)["data"] == "due"


def test_requests_are_counted_in_the_cluster(connect, cluster, app_with):
    connect("web")
    client = app_with(PUNCTUAL_RATE_LIMIT_PER_ADDRESS="2").test_client()
    assert [client.get("/api/v1/tasks").status_code for _ in range(3)] == [401, 401, 429]
    assert any(ask(node, "KEYS", "LIMITS:*") for node in cluster.nodes)


def test_an_unreachable_cluster_raises_the_error_that_callers_handle(connect):
    with pytest.raises(redis.RedisError):
        connect("beat", "127.0.0.1:1,127.0.0.1:1").ping()


def test_changing_the_buckets_deletes_only_our_old_entries(connect, cluster, monkeypatch):
    monkeypatch.setattr(buckets, "BATCH", 2)
    monkeypatch.setattr("app.settings.MAX_BUCKETS", 32)
    client, now = connect("beat"), datetime.now(UTC)
    leases, entries = Leases(client, len(BUCKETS)), Entries(client)
    leases.renew()
    tasks = [UUID(int=number) for number in range(1, 100)]
    by_bucket = {
        bucket: [Entry(task_id=task, target="debug.echo", slot=now) for task in tasks if task.int % 16 == bucket]
        for bucket in BUCKETS
    }
    entries.write(by_bucket, leases.tokens, complete=True)
    foreign = ["redbeat::schedule", "redbeat:nightly", f"redbeat:{tasks[0]}", "redbeat:{9}:nightly"]
    for key in foreign:
        client.set(key, "1")
        client.zadd(redbeat_entries.schedule_key(9), {key: 0})
    staying = {task: task.int % 16 for task in tasks if task.int % 16 == task.int % 6}
    assert buckets.delete_old_entries(client, 6) == len(tasks) - len(staying)
    assert entries.due(BUCKETS, now, 100).tasks == staying
    assert sum(len(ask(node, "KEYS", "redbeat:{*}:0*")) for node in cluster.nodes) == len(staying)
    assert all(client.exists(key) for key in foreign)
    assert entries.buckets_to_rebuild(BUCKETS) == BUCKETS


def test_shards_behind_a_proxy_get_separate_calls_after_their_first_refusal(tmp_path, configure):
    """A node with all slots and without HELLO acts like such a proxy: it hides its mode, and refuses mixed slots."""
    options = f'cluster-enabled yes\ncluster-port {free_port()}\nrename-command HELLO ""\n'
    with redis_cluster.server(tmp_path / "node", options) as node:
        configure(REDIS_URL=f"redis://127.0.0.1:{node.port}/0")
        with clients.connect(protocol=2, socket_timeout=60) as client:
            client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            poll(lambda: client.cluster("INFO")["cluster_state"] == "ok", within=120)
            leases, entries, now = Leases(client, len(BUCKETS)), Entries(client), datetime.now(UTC)
            with pytest.raises(redis.ResponseError):
                leases.renew()
            leases.renew()
            assert leases.held_buckets() == BUCKETS
            tasks = {uuid4(): bucket for bucket in BUCKETS}
            by_bucket = {bucket: [Entry(task_id=task, target="debug.echo", slot=now)] for task, bucket in tasks.items()}
            assert entries.write(by_bucket, leases.tokens, complete=True) == BUCKETS
            assert entries.due(BUCKETS, now, 10).tasks == tasks
            assert not client.is_cluster()
