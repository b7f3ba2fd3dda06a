"""The scripts of deploy/kubernetes that start Redis with Sentinels, on one machine instead of three pods."""

import os
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from support.ports import free_port
from support.stores import ROOT, poll

from app import settings
from app.redis import clients
from deploy.server.stores import embedded_stores

SCRIPTS = ROOT / "deploy/kubernetes/base"
VOLUME = 8 * 1024
"""Size of a pod's volume in KiB. No file can become larger."""


class Pods:
    """Three Redis servers with a Sentinel each, as in the StatefulSet. Each can be killed and restarted."""

    def __init__(self, folder):
        self.folder = folder
        self.ports = [free_port() for _ in range(6)]
        self.running = {}
        # A fetched Redis is not on PATH, and in a pod it would listen on all addresses.
        server = Path(embedded_stores.redis_server())
        (folder / "redis-server").write_text(f'#!/bin/sh\nexec "{server}" "$@" --bind 127.0.0.1 -::1\n')
        (folder / "redis-server").chmod(0o755)
        self.path = os.pathsep.join([str(folder), str(server.parent), os.environ["PATH"]])
        (folder / "secrets").mkdir()
        for name in ("REDIS", "WEB", "BEAT", "WORKER", "REPLICATION"):
            (folder / f"secrets/{name}_PASSWORD").write_text(f"{name.lower()}-password")
        (folder / "second").mkdir()
        for name in ("WEB", "BEAT", "WORKER"):
            (folder / f"second/{name}_PASSWORD_SECOND").write_text("")

    @property
    def sentinels(self):
        return [f"localhost:{port}" for port in self.ports[3:]]

    def start(self, script, port):
        run = self.folder / str(port)
        run.mkdir(exist_ok=True)
        env = os.environ | {
            "PATH": self.path,
            "DOMAIN": "",
            "HOSTNAME": "localhost",
            "FIRST": f"localhost:{self.ports[0]}",
            "SENTINELS": " ".join(self.sentinels),
            "SECRETS": str(self.folder / "secrets"),
            "SECOND": str(self.folder / "second"),
            "PERMISSIONS": str(ROOT / "deploy/permissions"),
            "RUN": str(run),
            "PORT": str(port),
        }
        with (run / "log").open("a") as log:
            command = ["bash", "-c", f'ulimit -f {VOLUME} && exec sh "$0"', SCRIPTS / script]
            self.running[port] = subprocess.Popen(command, env=env, stdout=log, stderr=log)

    def kill(self, port):
        process = self.running.pop(port)
        process.kill()
        process.wait()

    def client(self, port):
        return redis.Redis(port=port, username="punctual", password="redis-password", decode_responses=True)

    def role(self, port):
        """Return the role of a server, and its number of synchronized replicas."""
        try:
            info = self.client(port).info("replication")
        except redis.ConnectionError:
            return None
        states = [info[name]["state"] for name in info if name.startswith("slave") and isinstance(info[name], dict)]
        return info["role"], states.count("online")

    def knows(self, port):
        """Return the port of the master and the number of other Sentinels that a Sentinel knows."""
        try:
            (master,) = redis.Redis(port=port, decode_responses=True).sentinel_masters().values()
        except redis.ConnectionError:
            return None
        return master["port"], master["num-other-sentinels"], master["num-slaves"]


@pytest.fixture
def connect(monkeypatch):
    """Return a function that connects a Redis client of a web process to a URL."""

    def to(url):
        monkeypatch.setenv("REDIS_URL", url)
        settings.load.cache_clear()
        return clients.connect()

    yield to
    settings.load.cache_clear()


@pytest.fixture
def pods(tmp_path):
    pods = Pods(tmp_path)
    with ExitStack() as stack:
        stack.callback(lambda: [pods.kill(port) for port in list(pods.running)])
        yield pods


@pytest.mark.slow
def test_after_the_loss_of_the_master_a_replica_takes_over_in_time_and_the_old_master_follows_it(pods, connect):
    first, *others = pods.ports[:3]
    for port in (first, *others):
        pods.start("redis-start.sh", port)
    # a master waits for further replicas before it sends its data
    poll(lambda: pods.role(first) == ("master", 2), within=60)
    for port in pods.ports[3:]:
        pods.start("sentinel-start.sh", port)
    for port in pods.ports[3:]:
        poll(lambda port=port: pods.knows(port) == (first, 2, 2), within=60)

    client = connect(f"redis-sentinel://punctual_web:web-password@{','.join(pods.sentinels)}/punctual/0")
    assert client.ping()

    pods.kill(first)
    killed_at = time.monotonic()
    # After a lost vote the next one follows 20 s later, and votes are sometimes lost on a busy machine.
    poll(lambda: _answers(client), within=60)
    print(f"a replica took over within {time.monotonic() - killed_at:.1f} s")
    second = next(port for port in others if pods.role(port)[0] == "master")
    pods.start("redis-start.sh", first)
    poll(lambda: pods.role(first) == ("slave", 0), within=60)
    poll(lambda: pods.role(second) == ("master", 2), within=60)


@pytest.mark.slow
def test_replicas_copy_more_data_than_their_volumes_can_hold(pods):
    first, *others = pods.ports[:3]
    pods.start("redis-start.sh", first)
    poll(lambda: pods.role(first), within=60)
    pods.client(first).set("entries of 30,000 tasks", os.urandom(VOLUME * 1024 + 1))
    for port in others:
        pods.start("redis-start.sh", port)
    poll(lambda: pods.role(first) == ("master", 2), within=60)


def _answers(client):
    try:
        return client.ping()
    except redis.RedisError:
        return False


def test_a_client_without_a_password_can_ask_a_sentinel_for_the_master_but_not_change_anything(pods):
    pods.start("redis-start.sh", pods.ports[0])
    poll(lambda: pods.role(pods.ports[0]))
    pods.start("sentinel-start.sh", pods.ports[3])
    poll(lambda: pods.knows(pods.ports[3]))
    anonymous = redis.Redis(port=pods.ports[3])
    for command in ("SENTINEL FAILOVER punctual", "SENTINEL REMOVE punctual", "SHUTDOWN", "ACL LIST"):
        with pytest.raises(redis.exceptions.NoPermissionError):
            anonymous.execute_command(*command.split())
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(port=pods.ports[0], retry=None).ping()
