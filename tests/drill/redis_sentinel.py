"""A Redis with failover: three servers, and three Sentinels that elect the master."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import redis
from support.ports import free_port

from drill import servers as drill_servers

MASTER = "drill"
DOWN_AFTER_MS = 1500
SENTINEL_SETTINGS = """\
bind 127.0.0.1
port {port}
sentinel monitor {master} 127.0.0.1 {master_port} 2
sentinel down-after-milliseconds {master} {down_after}
sentinel failover-timeout {master} 5000
sentinel parallel-syncs {master} 2
"""


@dataclass(kw_only=True)
class SentinelCluster:
    """The servers, and the ports of the Sentinels."""

    servers: list[drill_servers.Redis]
    sentinels: list[int] = field(default_factory=list)

    @property
    def url(self) -> str:
        hosts = ",".join(f"127.0.0.1:{port}" for port in self.sentinels)
        return f"redis-sentinel://{hosts}/{MASTER}/0"

    def client(self) -> redis.Redis:
        return self.master().client()

    def master(self) -> drill_servers.Redis:
        """Return the master that the Sentinels name."""
        with redis.Redis(port=self.sentinels[0], socket_timeout=3, decode_responses=True) as sentinel:
            _, port = sentinel.sentinel_get_master_addr_by_name(MASTER)
        return next(server for server in self.servers if server.port == int(port))

    @contextmanager
    def failing_over(self, *, at_once: bool = False) -> Iterator[None]:
        """Kill the master, yield when another server has replaced it, and start the lost one again at the end. Unless
        `at_once`, first wait until all replicas follow."""
        if not at_once:
            drill_servers.poll(self.is_whole, within=60, description="the return of all replicas")
        lost = self.master()
        lost.store.kill()
        try:
            yield
        finally:
            try:
                drill_servers.poll(lambda: self.master() is not lost, within=30, description="the failover")
            finally:
                lost.store.start()

    def is_whole(self) -> bool:
        """Return whether both replicas follow the master, and each Sentinel knows all servers and Sentinels."""
        with suppress(redis.RedisError):
            with self.master().client() as client:
                info = client.info("replication")
            if info["role"] != "master" or info["connected_slaves"] != len(self.servers) - 1:
                return False
            return all(self._sees_all(port) for port in self.sentinels)
        return False

    def _sees_all(self, port: int) -> bool:
        with redis.Redis(port=port, socket_timeout=3, decode_responses=True) as sentinel:
            master_info = sentinel.sentinel_master(MASTER)
        return bool(
            master_info["num-slaves"] == 2 and master_info["num-other-sentinels"] == 2 and not master_info["is_odown"]
        )


@contextmanager
def running(folder: Path) -> Iterator[SentinelCluster]:
    with ExitStack() as stack:
        master = stack.enter_context(drill_servers.redis_server(folder, "redis.1"))
        cluster = SentinelCluster(servers=[master])
        for number in (2, 3):
            cluster.servers.append(
                stack.enter_context(drill_servers.redis_server(folder, f"redis.{number}", master_port=master.port))
            )
        for number in (1, 2, 3):
            cluster.sentinels.append(stack.enter_context(_sentinel(folder, f"sentinel.{number}", master.port)))
        drill_servers.poll(cluster.is_whole, within=30, description="the Sentinels' agreement")
        yield cluster


@contextmanager
def _sentinel(folder: Path, name: str, master_port: int) -> Iterator[int]:
    port = free_port()
    home = folder / name
    home.mkdir()
    text = SENTINEL_SETTINGS.format(port=port, master=MASTER, master_port=master_port, down_after=DOWN_AFTER_MS)
    (home / "sentinel.conf").write_text(text, encoding="ascii")
    store = drill_servers.Store(
        drill_servers.redis_program(name, home, "sentinel.conf", "--sentinel"), lambda: drill_servers.answers(port)
    )
    with drill_servers.running(store):
        yield port
