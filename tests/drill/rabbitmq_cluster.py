"""A RabbitMQ cluster of three nodes, with quorum queues on all of them."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from support.ports import free_port

from drill import servers

NODES = 3
PEERS = "cluster_formation.peer_discovery_backend = classic_config\n"


@dataclass(kw_only=True)
class Cluster:
    """The nodes and their ports."""

    nodes: list[servers.Store] = field(default_factory=list)
    ports: list[int] = field(default_factory=list)
    last: int = -1

    @property
    def url(self) -> str:
        """Return a URL with all nodes, so that clients can connect to another one."""
        return ";".join(f"amqp://guest:guest@127.0.0.1:{port}//" for port in self.ports)

    @contextmanager
    def without_one(self) -> Iterator[None]:
        """Kill a node, another one each time, and start it again at the end."""
        self.last = (self.last + 1) % len(self.nodes)
        with self.nodes[self.last].stopped():
            yield


@contextmanager
def running(folder: Path) -> Iterator[Cluster]:
    mapper = free_port()
    ports = [free_port() for _ in range(NODES)]
    peers = PEERS
    cluster = Cluster(ports=ports)
    with ExitStack() as exit_stack:
        for number, port in enumerate(ports, 1):
            # only nodes that run already, because RabbitMQ 4 waits for the others
            peers += f"cluster_formation.classic_config.nodes.{number} = {servers.node_name(port)}\n"
            home = folder / f"rabbitmq.{number}"
            epmd, node = servers.rabbitmq_programs(home, port, mapper, name=f"RabbitMQ.{number}", settings=peers)
            if number == 1:
                exit_stack.enter_context(servers.running(servers.Store(epmd, lambda: servers.is_listening(mapper))))
            store = servers.Store(node, lambda port=port: servers.accepts_channels(port))  # type: ignore[misc]
            exit_stack.enter_context(servers.running(store))
            cluster.nodes.append(store)
        yield cluster
