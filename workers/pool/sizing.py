"""How many more pool processes are useful, and how many fit into the machine."""

import contextlib
import random
from collections.abc import Sequence
from typing import NamedTuple

import psutil

from app import machine
from app.monitoring import bottlenecks

BASE_PROCESSES = 16
"""The size to which the pool may grow for long runs that compute, so that due runs still start in time."""

MAX_PROCESSES = 256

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

START_TIME = 0.5
"""Seconds for which a new process prepares itself, so that its use of processor and memory means nothing yet."""

LOAD_INTERVAL = 1.0
"""Seconds over which the use of the processors is measured."""

MIN_SPARE = 0.05
"""The share of their time that the processors must have left, or they are full."""


class Load:
    """Whether the processors were full in the last interval."""

    def __init__(self) -> None:
        self.is_full = False
        self.measured_at, self.times = 0.0, machine.processor_times()

    def update(self, now: float) -> None:
        if now >= self.measured_at + LOAD_INTERVAL:
            (old_spare, old_total), (spare, total) = self.times, machine.processor_times()
            self.is_full = spare - old_spare < MIN_SPARE * (total - old_total)
            self.measured_at, self.times = now, (spare, total)


class Usage(NamedTuple):
    """The use of the machine by the busy processes."""

    is_computing: bool
    """Whether they mostly use the processors or wait for one, so that more processes would get no more done."""
    affordable: int
    """The number of further processes like these that fit into the machine."""
    bottleneck: str
    """What limits that number."""


def measure(busy: Sequence[int], starting: int) -> Usage:
    """Sample the processes with these ids. `starting` is the number of others that are younger than START_TIME."""
    runnable, sizes = 0, []
    shared = psutil.Process().memory_info().rss
    for pid in random.sample(busy, min(len(busy), MAX_SAMPLE)):
        with contextlib.suppress(psutil.Error):  # it has ended
            process = psutil.Process(pid)
            runnable += process.status() == psutil.STATUS_RUNNING
            sizes.append(max(0, process.memory_info().rss - shared))
    scale = max(1.0, len(busy) / MAX_SAMPLE)
    size = max(NEW_PROCESS_MEMORY, MIN_PROCESS_MEMORY + sum(sizes) // max(1, len(sizes)))
    by_memory, by_limits = machine.spare_memory() // size, _within_limits(len(busy))
    return Usage(
        is_computing=runnable * scale >= machine.processors() and 2 * runnable > len(sizes),
        affordable=max(0, min(by_memory, by_limits) - starting),
        bottleneck=bottlenecks.MEMORY if by_memory <= by_limits else bottlenecks.PROCESSES,
    )


def capacity(processes: int) -> int:
    """Return the size that the machine permits for a pool of small functions that has so many processes now."""
    return min(MAX_PROCESSES, processes + min(machine.spare_memory() // MIN_PROCESS_MEMORY, _within_limits(processes)))


def _within_limits(processes: int) -> int:
    """Return how many more processes the limits of processes and descriptors permit."""
    by_descriptors = machine.usable_descriptors() // PROCESS_DESCRIPTORS - processes
    return max(0, min(machine.spare_processes() // PROCESS_THREADS, by_descriptors))
