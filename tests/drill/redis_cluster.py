"""A Redis Cluster of three masters, with or without a replica for each."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot
from support.ports import free_port

from deploy.server.stores import embedded_stores
from drill import servers

MASTERS = 3
SETTINGS = """\
cluster-enabled yes
cluster-port {bus}
cluster-node-timeout {timeout}
cluster-replica-validity-factor 0
cluster-allow-replica-migration no
repl-ping-replica-period 1
"""


def ask(node: servers.Redis, *words: object) -> Any:
    """Send a command to one node."""
    with node.client() as client:
        return client.execute_command(*words)  # type: ignore[no-untyped-call]


@dataclass(kw_only=True)
class RedisCluster:
    """The nodes. The URL names only the first one, as an ordinary Redis."""

    nodes: list[servers.Redis]

    @property
    def url(self) -> str:
        return self.nodes[0].url

    def masters(self) -> list[servers.Redis]:
        return [node for node in self.nodes if ask(node, "ROLE")[0] == "master"]

    def wait_whole(self) -> None:
        def is_whole(node: servers.Redis) -> bool:
            role, known = ask(node, "ROLE"), ask(node, "CLUSTER", "NODES")
            has_replicas = known.count("slave") == len(self.nodes) - MASTERS and "fail" not in known
            is_up = "cluster_state:ok" in ask(node, "CLUSTER", "INFO")
            return is_up and has_replicas and (role[0] == "master" or role[3] == "connected")

        servers.poll(lambda: all(map(is_whole, self.nodes)), within=60, description="a whole Redis Cluster")

    @contextmanager
    def failing_over(self) -> Iterator[None]:
        """Kill the first master, yield when its replica has replaced it, and start it again at the end."""
        self.wait_whole()
        lost = self.masters()[0]
        others = RedisCluster(nodes=[node for node in self.nodes if node is not lost])
        with lost.store.stopped():
            servers.poll(lambda: len(others.masters()) == MASTERS, within=60, description="the failover")
            yield

    def move(self, key: str) -> None:
        """Move the slot of a key to the next master, a few keys at a time, as `redis-cli --cluster reshard` does."""
        slot, masters = key_slot(key.encode()), self.masters()
        [port] = [owner[1] for first, last, owner, *_ in ask(masters[0], "CLUSTER", "SLOTS") if first <= slot <= last]
        place = [node.port for node in masters].index(port)
        source, target, third = masters[place:] + masters[:place]
        target_id = ask(target, "CLUSTER", "MYID")
        ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", ask(source, "CLUSTER", "MYID"))
        ask(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        while keys := ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 2):
            ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 3000, "REPLACE", "KEYS", *keys)
        for node in (target, source, third):
            ask(node, "CLUSTER", "SETSLOT", slot, "NODE", target_id)


@contextmanager
def running(folder: Path, *, replicas: bool = False, program: Path | None = None) -> Iterator[RedisCluster]:
    """Run the cluster with the machine's Redis, or with another program."""
    with ExitStack() as stack:
        nodes: list[servers.Redis] = []
        for number in range(MASTERS * (1 + replicas)):
            bus = free_port()
            settings = SETTINGS.format(bus=bus, timeout=3000 if replicas else 15_000)
            node = stack.enter_context(server(folder / f"redis.{number}", settings, program))
            ask(node, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            if number < MASTERS:
                first, after = (REDIS_CLUSTER_HASH_SLOTS * n // MASTERS for n in (number, number + 1))
                ask(node, "CLUSTER", "ADDSLOTSRANGE", first, after - 1)
            for other in nodes:
                ask(other, "CLUSTER", "MEET", "127.0.0.1", node.port, bus)
            nodes.append(node)
        for master, replica in zip(nodes, nodes[MASTERS:], strict=False):
            _follow(replica, ask(master, "CLUSTER", "MYID"))
        cluster = RedisCluster(nodes=nodes)
        cluster.wait_whole()
        yield cluster


@contextmanager
def server(home: Path, settings: str, program: Path | None = None, *options: str) -> Iterator[servers.Redis]:
    """Run one server with these lines of configuration."""
    home.mkdir()
    port = free_port()
    (home / "redis.conf").write_text(servers.REDIS_SETTINGS.format(port=port, keeps="no") + settings)
    argv = [str(program or embedded_stores.redis_server()), "redis.conf", *options]
    store = servers.Store(
        replace(servers.redis_program(home.name, home), argv=argv), partial(servers.is_listening, port)
    )
    with servers.running(store):
        yield servers.Redis(folder=home, port=port, store=store)


def _follow(replica: servers.Redis, master: str) -> None:
    servers.poll(lambda: master in ask(replica, "CLUSTER", "NODES"), within=30, description="the nodes' meeting")
    ask(replica, "CLUSTER", "REPLICATE", master)
