"""A Redis client that finds out whether its server belongs to a cluster, and then routes each command to its node."""

import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException
from redis.retry import Retry

from app.redis_url import RedisUrl
from app.telemetry import liveness

WAIT_LIMIT = 15.0
"""Seconds after which a beat's watchdog treats a step as a hang. After an error, a step may ask several nodes."""


class ScriptCall(NamedTuple):
    """Keys of one hash slot, and arguments."""

    keys: Sequence[str]
    args: Sequence[Any]


class Client(redis.Redis):
    """Unlike RedisCluster, it connects at its first use and raises only RedisError. `pipeline` is not routed."""

    def __init__(self, url: RedisUrl, **options: Any) -> None:
        super().__init__(connection_pool=redis.ConnectionPool.from_url(url.plain, **options))
        self.auto_close_connection_pool = True
        self._url, self._options = url, options
        self._is_cluster: bool | None = True if len(url.hosts) > 1 else None
        self._cluster: Any = None
        self._is_stale = False

    def is_cluster(self) -> bool:
        if self._is_cluster is None:
            try:
                hello = super().execute_command("HELLO")  # type: ignore[no-untyped-call]  # needs no permission
            except redis.ResponseError:  # some proxies lack the command
                hello = []
            self._is_cluster = "cluster" in (hello.values() if isinstance(hello, dict) else hello)
        return self._is_cluster

    def execute_command(self, *args: Any, **options: Any) -> Any:
        if not self.is_cluster():
            return super().execute_command(*args, **options)  # type: ignore[no-untyped-call]
        if args[0] == "PING":
            options["target_nodes"] = RedisCluster.PRIMARIES
        with self._connected() as cluster:
            return cluster.execute_command(*args, **options)

    def call_each(self, script: Any, calls: Sequence[ScriptCall]) -> list[Any]:
        """Call a script for several slots of a cluster, in one round trip per node.

        The pipeline of RedisCluster would wait for a silent node once per call.
        """
        results: dict[int, Any] = {}
        with self._connected() as cluster:
            nodes = [cluster.get_node_from_key(call.keys[0]) for call in calls]
            by_node = defaultdict(list)
            for index, node in enumerate(nodes):
                by_node[node.name].append(index)
            for indices in by_node.values():
                pipe = cluster.get_redis_connection(nodes[indices[0]]).pipeline(transaction=False)
                for keys, args in (calls[index] for index in indices):
                    pipe.evalsha(script.sha, len(keys), *keys, *args)
                results.update(zip(indices, pipe.execute(raise_on_error=False), strict=True))
        # a slot may have moved, or its node may lack the script; a single call handles both
        return [
            script(*call) if isinstance(results[index], Exception) else results[index]
            for index, call in enumerate(calls)
        ]

    def pubsub(self, **options: Any) -> Any:
        """Return a subscriber on any node, because a cluster sends each message to all. Replace it after an error."""
        if self._cluster is None:
            return super().pubsub(**options)  # type: ignore[no-untyped-call]
        node = random.choice(self._cluster.get_primaries())  # noqa: S311 - no secret
        return self._cluster.get_redis_connection(node).pubsub(**options)

    def close(self) -> None:
        if getattr(self, "_cluster", None) is not None:  # also called if the constructor has failed
            self._cluster.disconnect_connection_pools()
        super().close()

    @contextmanager
    def _connected(self) -> Iterator[Any]:
        liveness.mark("Redis Cluster", WAIT_LIMIT)
        try:
            if self._cluster is None:  # two threads may both connect; one of their clients is then dropped
                self._cluster = RedisCluster(
                    url=self._url.plain,
                    startup_nodes=[ClusterNode(*host) for host in self._url.hosts[1:]],  # type: ignore[no-untyped-call]
                    **self._options | {"retry": Retry(NoBackoff(), 0)},
                )
            elif self._is_stale:  # also ask the hosts of the URL, because all known nodes may have been replaced
                self._cluster.nodes_manager.initialize(additional_startup_nodes_info=self._url.hosts)
            self._is_stale = False
            yield self._cluster
        except (RedisClusterException, redis.ConnectionError, redis.TimeoutError) as exc:
            self._is_stale = True
            raise redis.ConnectionError(str(exc)) from exc


def is_cluster(client: object) -> bool:
    """Return whether all keys of a call must share a hash slot. May raise RedisError."""
    return isinstance(client, Client) and client.is_cluster()
