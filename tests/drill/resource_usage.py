"""Measures memory, open files and connections of a stack's processes during a long test, to find leaks."""

import statistics
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Self

import psutil
import psycopg

from drill.stack import Stack

INTERVAL = 5.0
"""Seconds between two measurements."""

MAX_GROWTH = 1.15
"""The highest allowed ratio of the last quarter to the second one. The first quarter is a warm-up."""

MIN_READINGS = 24
"""With fewer measurements, growth is not checked."""

CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"


@dataclass(frozen=True, kw_only=True)
class Reading:
    """A measurement of all processes and their children together."""

    memory: float
    """Memory in MB, including a share of the memory that several processes use."""
    files: float
    connections: float
    """To PostgreSQL."""


@dataclass(kw_only=True)
class ResourceMonitor:
    """Measures in its own thread. A context manager."""

    stack: Stack
    readings: list[Reading] = field(default_factory=list)

    def __enter__(self) -> Self:
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._read, name="meter", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def _read(self) -> None:
        while not self._stopping.wait(INTERVAL):
            with suppress(psutil.Error, psycopg.Error, StopIteration):  # a process or PostgreSQL is down at the moment
                self.readings.append(read(self.stack))


def read(stack: Stack) -> Reading:
    """Measure once. Raise psutil.Error or psycopg.Error if a process or PostgreSQL is down."""
    pids = [process.supervised.pid for process in list(stack.processes.values())]
    if None in pids:  # it was killed, and is not restarted yet
        raise psutil.NoSuchProcess(0)
    processes = [each for pid in pids for each in _family(pid)]
    url = stack.record_url.replace("postgresql+psycopg:", "postgresql:", 1)
    with psycopg.connect(url, connect_timeout=3) as connection:
        row = connection.execute(CONNECTIONS).fetchone()
    return Reading(
        memory=sum(each.memory_full_info().pss for each in processes) / 1e6,
        files=sum(each.num_fds() for each in processes),
        connections=row[0] - 1 if row else 0,
    )


def growth(readings: Sequence[Reading]) -> dict[str, tuple[float, float]]:
    """Return the medians of the second and of the last quarter for each measure, or nothing for too few
    measurements."""
    if len(readings) < MIN_READINGS:
        return {}
    quarter = len(readings) // 4
    early, late = readings[quarter : 2 * quarter], readings[-quarter:]
    return {
        name: tuple(statistics.median(asdict(each)[name] for each in part) for part in (early, late))
        for name in asdict(readings[0])
    }


def _family(pid: int) -> list[psutil.Process]:
    parent = psutil.Process(pid)
    return [parent, *parent.children(recursive=True)]
