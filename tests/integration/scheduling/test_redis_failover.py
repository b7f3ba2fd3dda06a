"""A managed Redis fails over behind one address, and its old primary keeps the open connections."""

from contextlib import suppress

import pytest
import redis

from app.redis import clients
from beat.leases import Leases
from drill import redis_cluster
from drill.redis_cluster import ask


@pytest.mark.thorough
def test_a_beat_leaves_a_primary_that_has_become_a_replica(tmp_path, configure):
    address = tmp_path / "address"
    with (
        redis_cluster.server(tmp_path / "old", "unixsocket socket\n") as old,
        redis_cluster.server(tmp_path / "new", "unixsocket socket\n") as new,
    ):
        address.symlink_to("old/socket")
        configure(REDIS_URL=f"unix://{address}")
        with clients.connect() as client:
            Leases(client, 4).renew()
            ask(old, "REPLICAOF", "127.0.0.1", new.port)
            address.unlink()
            address.symlink_to("new/socket")
            with suppress(redis.ResponseError):
                Leases(client, 4).renew()
            Leases(client, 4).renew()
        assert ask(new, "DBSIZE") > 0
