"""The default clock of in-process tests, for `app.clock` and PostgreSQL. A stall of 7 s lasts 35 ms on it.

It does not stop entirely, so that rows keep the order in which they were written. Slots are whole milliseconds, so it
also gains a millisecond with each transaction that writes.
"""

import atexit
import os
from datetime import UTC, datetime, timedelta
from functools import cache
from time import monotonic

from app import clock
from support import database_clock
from support.shards import connect
from support.stores import GIVEN

SLOWDOWN = 200

WRITES = "pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
"""Counts the finished transactions that wrote to any database of the server, so all shards agree."""


@cache
def _connection(_pid):
    """Return this process's connection for `_count_writes`. It uses no pool, because tests break and count those."""
    connection = connect(GIVEN["DATABASE_URL"])
    atexit.register(connection.close)
    return connection


def _count_writes():
    [(count,)] = _connection(os.getpid()).execute(f"SELECT {WRITES}")
    return count


class StillClock:
    def __init__(self, monkeypatch):
        self.start = datetime.now(UTC)
        self.uptime = monotonic()
        self.skipped = timedelta(0)
        self.earlier_writes = None
        monkeypatch.setattr(clock, "now", self.now)
        monkeypatch.setattr(clock, "monotonic", self.monotonic)

    def now(self):
        moment = self.start + self.skipped + (datetime.now(UTC) - self.start) / SLOWDOWN
        if self.earlier_writes is not None:
            moment += timedelta(milliseconds=_count_writes() - self.earlier_writes)
        return moment

    def monotonic(self):
        return self.uptime + self.skipped.total_seconds() + (monotonic() - self.uptime) / SLOWDOWN

    def advance(self, seconds):
        assert clock.monotonic == self.monotonic, "another fixture has replaced this clock: use `system.advance`"
        self.skipped += timedelta(seconds=seconds)
        if self.earlier_writes is not None:
            self.install()

    def install(self):
        """Set the clock of each shard."""
        if self.earlier_writes is None:
            self.earlier_writes = _count_writes()
        elapsed = f"({{now}} - timestamptz '{self.start}') / {SLOWDOWN}"
        ticks = f"({WRITES} - {self.earlier_writes}) * interval '1 ms'"
        database_clock.replace(f"timestamptz '{self.start + self.skipped}' + {elapsed} + {ticks}")
