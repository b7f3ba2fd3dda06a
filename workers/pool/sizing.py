"""How many more pool processes fit into the machine."""

import contextlib
import random
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

import psutil

from app import machine
from app.dispatch import places
from app.monitoring import bottlenecks

BASE_PROCESSES = 16
"""The size to which the pool may grow for long runs that compute, so that due runs still start in time."""

MAX_PROCESSES = 320
"""The places of a pool without a configured maximum. One target can take 256, because the others are the reserve."""

USUAL_GROWTH = 22
"""Processes that a pool adds per second, for the forecast. It is a measured value."""

MIN_PROCESS_MEMORY = 24 * 1024**2
"""Bytes that a process takes beyond the memory that it shares with its worker, even for a small function."""

MIN_PROGRAM_MEMORY = 4 * 1024**2
"""Bytes that a small command takes."""

NEW_PROCESS_MEMORY = 64 * 1024**2
"""Bytes that a new process or program is assumed to take until its own use can be seen."""

PROCESS_THREADS = 4
"""The threads of a process, and of its worker for it. Each counts toward a container's limit of processes."""

PROCESS_DESCRIPTORS = 8
"""The descriptors that a worker's main process needs for each pool process."""

MAX_SAMPLE = 24
"""The most processes to measure, because the main process does that before each step of growth."""

MEMORY_WINDOW = 5.0
"""Seconds for which freed memory permits no further process. If many runs end together, their memory is free only
until the same processes start the next ones."""

START_TIME = 0.5
"""Seconds for which a new process prepares itself, so that its use of processor and memory means nothing yet."""

MAX_START_TIME = 5.0
"""Seconds after which the memory of a new process counts as seen, even if it has never waited in a target."""


class SpareMemory:
    """The least spare memory within MEMORY_WINDOW."""

    def __init__(self) -> None:
        self.readings: deque[tuple[float, int]] = deque()

    def read(self, now: float) -> int:
        self.readings.append((now, machine.spare_memory()))
        while now - self.readings[0][0] > MEMORY_WINDOW:
            self.readings.popleft()
        return min(spare for _, spare in self.readings)


class Usage(NamedTuple):
    """The use of the machine by the busy processes."""

    affordable: int
    """The number of further processes like these that fit into the machine."""
    bottleneck: str
    """What limits that number."""


def measure(busy: Sequence[int], starting: int, spare_memory: int) -> Usage:
    """Sample the processes with these ids. `starting` is the number of others whose memory cannot be seen yet."""
    sizes = []
    shared = psutil.Process().memory_info().rss
    for pid in random.sample(busy, min(len(busy), MAX_SAMPLE)):
        with contextlib.suppress(psutil.Error):  # it has ended
            sizes.append(max(0, psutil.Process(pid).memory_info().rss - shared))
    size = max(NEW_PROCESS_MEMORY, MIN_PROCESS_MEMORY + sum(sizes) // max(1, len(sizes)))
    by_memory, by_limits = spare_memory // size, _within_limits(len(busy))
    return Usage(
        affordable=max(0, min(by_memory, by_limits) - starting),
        bottleneck=bottlenecks.MEMORY if by_memory <= by_limits else bottlenecks.PROCESSES,
    )


def capacity(processes: int) -> int:
    """Return the size that the machine permits for a pool of small functions that has so many processes now."""
    further = min(machine.spare_memory() // MIN_PROCESS_MEMORY, _within_limits(processes))
    return min(places.ordinary(MAX_PROCESSES), processes + further)


def _within_limits(processes: int) -> int:
    """Return how many more processes the limits of processes and descriptors permit."""
    by_descriptors = machine.usable_descriptors() // PROCESS_DESCRIPTORS - processes
    return max(0, min(machine.spare_processes() // PROCESS_THREADS, by_descriptors))
