"""The shard of each bucket and task. It follows from the number of shards, so no process must read it anywhere.

This is linear hashing: each further shard takes half of the buckets of a largest shard, and no other bucket moves.
"""

import zlib
from uuid import UUID, uuid4

from app import settings
from app.db import shards

AUDIT_ID_BITS = 44
"""The ids of a shard's audit entries begin at its number, shifted by this. They stay exact in JavaScript."""


def modulus(count: int) -> int:
    """Return the smallest power of two that is at least `count`. The number of buckets must be a multiple of it."""
    return 1 << (count - 1).bit_length()


def of_bucket(bucket: int, count: int) -> int:
    """Return the shard of a bucket, if there are so many shards."""
    shard = bucket % modulus(count)
    return shard if shard < count else shard - modulus(count) // 2


def buckets_of(shard: int, count: int, buckets: int) -> list[int]:
    return [bucket for bucket in range(buckets) if of_bucket(bucket, count) == shard]


def of_task(task_id: UUID) -> int:
    return of_bucket(task_id.int % settings.load().PUNCTUAL_BUCKETS, shards.count())


def of_text(text: str) -> int:
    """Return the same shard for each request with this name or idempotency key."""
    bucket = zlib.crc32(text.encode(errors="replace")) % settings.load().PUNCTUAL_BUCKETS
    return of_bucket(bucket, shards.count())


def new_task_id() -> UUID:
    """Return a random id in the current shard, so that one transaction can create many tasks."""
    task_id = uuid4()
    while of_task(task_id) != shards.current():
        task_id = uuid4()
    return task_id
