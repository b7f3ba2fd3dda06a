"""One time for PostgreSQL and for this process. It moves only if a test advances it."""

import math
import time
from datetime import UTC, datetime, timedelta

from app import clock, db, shards
from punctual.celery.worker.beside import sender
from support import database_clock

UPTIME = 1_000.0
"""The monotonic clock at the start."""


def install():
    """Let each shard read its time from a table, which a `Clock` sets."""
    _execute_in_all("CREATE SCHEMA IF NOT EXISTS test_clock; DROP TABLE IF EXISTS test_clock.moment")
    _execute_in_all("CREATE TABLE test_clock.moment AS SELECT pg_catalog.now() AS value")
    database_clock.replace("(SELECT value FROM test_clock.moment)")


def _execute_in_all(statement, *values):
    for shard in range(shards.count()):
        with shards.on(shard), db.shard_engines().autocommit.connect() as connection:
            connection.exec_driver_sql(statement, values)


class Clock:
    """Starts in the future, so that stamps of the real clock are in the past."""

    def __init__(self, monkeypatch, start=None):
        tomorrow = datetime.now(UTC) + timedelta(days=1)
        self.start = start or tomorrow.replace(hour=12, minute=0, second=0, microsecond=0)
        self.elapsed = timedelta(0)
        self.jumped = timedelta(0)
        self.advance(0)
        monkeypatch.setattr(clock, "now", self.now)
        monkeypatch.setattr(clock, "monotonic", self.monotonic)
        monkeypatch.setattr(clock, "sleep", lambda _seconds: None)
        monkeypatch.setattr(sender, "time", _TimeModule(self))  # the client package cannot import `app.clock`

    def now(self):
        return self.start + self.elapsed + self.jumped

    def monotonic(self):
        return UPTIME + self.elapsed.total_seconds()

    def at(self, seconds):
        """Return the time in some seconds, as the API takes it."""
        return (self.now() + timedelta(seconds=seconds)).isoformat()

    def advance(self, seconds):
        self.elapsed += timedelta(seconds=seconds)
        _execute_in_all("UPDATE test_clock.moment SET value = %s", self.now())

    def jump(self, seconds):
        """Move only the time of day, as a sleep of the machine or a correction of its clock does."""
        self.jumped += timedelta(seconds=seconds)
        self.advance(0)


class _TimeModule:
    """The module `time` with another monotonic clock."""

    def __init__(self, test_clock):
        self.monotonic = test_clock.monotonic

    def __getattr__(self, name):
        return getattr(time, name)


class Timer:
    """Replaces the pause of a thread that repeats a step. It is due at once, and then once per interval."""

    def __init__(self, interval):
        self.interval = interval
        self.next_at = -math.inf

    def take_turn(self):
        """Return whether the step is due. If so, begin the next interval."""
        if clock.monotonic() < self.next_at:
            return False
        self.next_at = clock.monotonic() + self.interval
        return True
