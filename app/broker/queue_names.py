"""The names of queues on the broker. Tasks, runs and `-Q` use plain names, without PUNCTUAL_QUEUE_PREFIX."""

from app import settings
from app.db import shards
from app.messages import CALLS_QUEUE, DEAD_LETTERS, DEFAULT_QUEUE

FIXED = frozenset({CALLS_QUEUE, DEAD_LETTERS})
"""The queues that have no prefix, because other apps and operators know them by name."""

COLLISION_ADVICE = "If another app uses this queue, set PUNCTUAL_QUEUE_PREFIX=punctual.q. for all processes of Punctual"


def prefix() -> str:
    """Return the start of the names of the current shard's queues."""
    shard = shards.current()
    return settings.load().PUNCTUAL_QUEUE_PREFIX + ("" if shard == shards.FIRST else f"shard{shard}.")


def own(name: str) -> str:
    """Return the broker's name for a queue of Punctual. Further shards have their own CALLS_QUEUE."""
    is_fixed = name == DEAD_LETTERS or (name == CALLS_QUEUE and shards.current() == shards.FIRST)
    return name if is_fixed else prefix() + name


def plain(broker_name: str) -> str:
    """Reverse `own`."""
    return broker_name if broker_name in FIXED else broker_name.removeprefix(prefix())


def on_broker(name: str) -> str:
    """Return the broker's name for the queue of a task, which may belong to another app."""
    if name not in settings.load().external_queues:
        return own(name)
    return DEFAULT_QUEUE if name == settings.APP_DEFAULT_QUEUE else name
