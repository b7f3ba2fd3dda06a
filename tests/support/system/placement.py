"""Puts a beat or worker into its shard. A real one has the setting PUNCTUAL_SHARD, but these share a process."""

import functools

from app import shards


def in_own_shard(method):
    """Execute a method in the shard that its object names in `shard`."""

    @functools.wraps(method)
    def call(self, *args, **kwargs):
        with shards.on(self.shard):
            return method(self, *args, **kwargs)

    return call
