"""Reads the clocks of this machine. Use cases take `now` as an argument instead: PostgreSQL's time.

Decisions, such as the end of a batch or of a cache entry, read these clocks, so that tests can control them. A wait for
a socket, a thread or a process reads `time.monotonic`, because it must also end while a test stops these clocks.
"""

import time
from datetime import UTC, datetime

monotonic = time.monotonic
sleep = time.sleep


def now() -> datetime:
    return datetime.now(UTC)
