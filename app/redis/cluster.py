"""A Redis client that finds out whether its server belongs to a cluster, and then routes each command to its node.

A proxy in front of several shards looks like one server. The client recognizes it by the first call that it refuses.
"""

import logging
import random
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import ClusterCrossSlotError, RedisClusterException
from redis.retry import Retry

from app.process import liveness
from app.settings.redis_url import RedisUrl

log = logging.getLogger(__name__)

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
        self.is_sharding_proxy = False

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
            return self._execute_directly(*args, **options)
        if args[0] == "PING":
            options["target_nodes"] = RedisCluster.PRIMARIES
        with self._connected() as cluster:
            return cluster.execute_command(*args, **options)

    def _execute_directly(self, *args: Any, **options: Any) -> Any:
        try:
            return super().execute_command(*args, **options)  # type: ignore[no-untyped-call]
        except redis.ResponseError as exc:
            # the refused call has changed nothing, and callers repeat it as after any other error
            if isinstance(exc, ClusterCrossSlotError) or str(exc).startswith("CROSSSLOT"):
                log.info("Redis has several shards behind a proxy, so each hash slot gets its own call from now on")
                self.is_sharding_proxy = True
            # After a failover, the address leads to the new primary, but the old one may keep its connections.
            # Redis 6 wraps this error of a script in another one.
            if isinstance(exc, redis.ReadOnlyError) or "-READONLY" in str(exc):
                self.connection_pool.disconnect(inuse_connections=False)
            raise

    def call_each(self, script: Any, calls: Sequence[ScriptCall]) -> list[Any]:
        """Call a script for several slots, in one round trip per node.

        The pipeline of RedisCluster would wait for a silent node once per call.
        """
        results: dict[int, Any] = {}
        if self.is_cluster():
            with self._connected() as cluster:
                nodes = [cluster.get_node_from_key(call.keys[0]) for call in calls]
                by_node: dict[str, dict[int, ScriptCall]] = defaultdict(dict)
                for index, node in enumerate(nodes):
                    by_node[node.name][index] = calls[index]
                for own_calls in by_node.values():
                    connection = cluster.get_redis_connection(nodes[min(own_calls)])
                    results |= _pipelined(connection, script, own_calls)
        else:
            results = _pipelined(self, script, dict(enumerate(calls)))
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


def _pipelined(client: redis.Redis, script: Any, calls: Mapping[int, ScriptCall]) -> dict[int, Any]:
    """Return the result or the error of each call, by its index."""
    pipe = client.pipeline(transaction=False)
    for keys, args in calls.values():
        pipe.evalsha(script.sha, len(keys), *keys, *args)
    return dict(zip(calls, pipe.execute(raise_on_error=False), strict=True))


def is_sharded(client: object) -> bool:
    """Return whether all keys of a call must share a hash slot. May raise RedisError."""
    return isinstance(client, Client) and (client.is_sharding_proxy or client.is_cluster())
