"""The blocking read with which kombu waits for a message of Redis."""

import contextlib
from queue import Empty
from typing import Any


def finish(channel: Any) -> None:
    """Wait up to a second for the last read of a channel whose consumers are cancelled.

    Otherwise that read takes one more message, and keeps it until the channel is closed.
    """
    if getattr(channel, "_in_poll", None):
        with contextlib.suppress(Empty):
            channel._brpop_read()  # noqa: SLF001 - it requeues a message that has no consumer
