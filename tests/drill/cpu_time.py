"""Measures the CPU time of each process of the drill, including its own proxies, recorder and workload."""

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Self

import psutil

from drill.tcp_proxy import Link

INTERVAL = 1.0
"""Seconds between two measurements. A killed process loses at most this much."""

PROXIES, RECORDER, WORKLOAD = "proxies", "recorder", "workload"
"""The drill's own parts. The workload includes the monitors and the checker, which share its process."""


@dataclass(frozen=True)
class Reading:
    at: datetime
    seconds: Mapping[str, float]
    """The CPU time so far, by name. A process counts with its children, and with the processes that it has replaced."""


class Monitor:
    """Measures in its own thread. A context manager."""

    def __init__(self, links: Collection[Link], recorder_pid: int) -> None:
        self.readings: list[Reading] = []
        self._links = links
        self._names = {recorder_pid: RECORDER}
        self._seconds: dict[int, float] = {}
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._keep_reading, name="cpu", daemon=True)

    def __enter__(self) -> Self:
        self._read()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        self._read()

    def _keep_reading(self) -> None:
        while not self._stopping.wait(INTERVAL):
            self._read()

    def _read(self) -> None:
        for pid, seconds in _families().items():
            # a dying process has already lost its children
            self._seconds[pid] = max(seconds, self._seconds.get(pid, 0.0))
            if pid not in self._names and (name := _log_name(pid)):
                self._names[pid] = name
        proxies = sum(link.cpu_seconds for link in self._links)
        by_name = Counter({PROXIES: proxies, WORKLOAD: time.process_time() - proxies})
        for pid, seconds in self._seconds.items():
            by_name[self._names.get(pid, "others")] += seconds
        self.readings.append(Reading(datetime.now(UTC), dict(by_name)))


def used(readings: Sequence[Reading], start: datetime, end: datetime) -> dict[str, float]:
    """Return the CPU seconds between the readings nearest to these times, the highest first."""
    first = min(readings, key=lambda reading: abs(reading.at - start))
    last = min(readings, key=lambda reading: abs(reading.at - end))
    seconds = Counter(last.seconds)
    seconds.subtract(first.seconds)
    return {name: round(value, 1) for name, value in seconds.most_common() if round(value, 1) > 0}


def _families() -> dict[int, float]:
    """Return the CPU time of each child of this process, with that of its living and ended descendants."""
    this = psutil.Process()
    children = defaultdict(list)
    own_seconds = {}
    for process in this.children(recursive=True):
        with suppress(psutil.Error), process.oneshot():
            own_seconds[process.pid] = sum(process.cpu_times()[:4])
            children[process.ppid()].append(process.pid)

    def total(pid: int) -> float:
        return own_seconds[pid] + sum(map(total, children[pid]))

    return {pid: total(pid) for pid in children[this.pid]}


def _log_name(pid: int) -> str | None:
    """Return the name of the log that a process writes its output to, such as `worker.1` or `postgresql`."""
    with suppress(psutil.Error):
        for file in psutil.Process(pid).open_files():
            if file.fd == 1:
                return Path(file.path).stem
    return None
