"""Counts the beats that hold buckets."""

from beat import redbeat_entries


def count(client, buckets):
    """Return the number of beats that hold buckets, or 0 while a bucket has no holder.

    A lock holds a token, `name:number`, and a beat has another token for each acquisition.
    """
    tokens = client.mget([redbeat_entries.lock_key(bucket) for bucket in range(buckets)])
    if not all(tokens):
        return 0
    return len({token.rpartition(":")[0] for token in tokens})
