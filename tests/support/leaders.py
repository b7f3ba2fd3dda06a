"""Tells whether the beats have divided the buckets among them."""

from beat import redbeat_entries


def share_buckets(client, *, buckets, beats):
    """Return whether each bucket has a holder, and exactly this number of beats hold them.

    A lock holds a token, `name:number`, and a beat has another token for each acquisition.
    """
    tokens = client.mget([redbeat_entries.lock_key(bucket) for bucket in range(buckets)])
    if not all(tokens):
        return False
    names = {token.rpartition(":")[0] for token in tokens}
    return len(names) == beats
