"""Measures how much of a core the runs of each target need, by sampling their processes."""

import contextlib
import random
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import psutil

from workers.pool import requests

MAX_SAMPLE = 8
"""Processes that are sampled at once. The main process does that ten times per second while runs wait."""

MAX_THREADS = 32
"""Threads of a process and its programs that one sample reads."""

HALF_LIFE = 0.4
"""Seconds after which a sample counts half."""

OVERHEAD_LOAD = 0.5
"""The load of a process before and after its target. It mostly waits for its worker and PostgreSQL, which need
processors too. So the quickest targets get three processes per core, whose runs share statements."""

PROCESSES = Path("/proc")


class Loads:
    """The load of one run of each target: 1 if it computes all the time, and 0 if it only waits."""

    def __init__(self) -> None:
        self.by_target: dict[str, float] = {}
        self.weights: dict[str, tuple[float, float]] = {}
        """When each target was last sampled, and the weight of its samples then."""

    def sample(self, busy: Iterable[Any], now: float) -> None:
        """Sample the processes of some of these messages. Targets take turns, however many processes each has."""
        by_target = defaultdict(list)
        for request in busy:
            by_target[request.name].append(request)
        targets = sorted(by_target, key=lambda target: self.weights.get(target, (0, 0)))[:MAX_SAMPLE]
        for target in targets:
            count = min(len(by_target[target]), MAX_SAMPLE // len(targets))
            for request in random.sample(by_target[target], count):
                self.add(target, load_of(request), now)

    def add(self, target: str, load: float, now: float) -> None:
        sampled_at, weight = self.weights.get(target, (now, 0.0))
        weight = 1 + weight * 0.5 ** ((now - sampled_at) / HALF_LIFE)
        mean = self.by_target.get(target, load)
        self.by_target[target] = mean + (load - mean) / weight
        self.weights[target] = now, weight


def load_of(request: Any) -> float:
    """Return the load of a message's process at this instant."""
    if not requests.is_in_target(request):
        return OVERHEAD_LOAD
    return float(is_computing(request.worker_pid))


def is_computing(pid: int) -> bool:
    """Return whether a process, one of its threads or one of its programs uses a processor or waits for one."""
    threads = _threads(str(pid))
    if not threads:  # it has ended, or this is not Linux
        with contextlib.suppress(psutil.Error):
            return bool(psutil.Process(pid).status() == psutil.STATUS_RUNNING)
    for _ in range(MAX_THREADS):
        if not threads:
            break
        thread = threads.pop()
        with contextlib.suppress(OSError):  # it has ended meanwhile
            if (thread / "stat").read_bytes().rpartition(b") ")[2].startswith(b"R"):
                return True
            # psutil would read all processes of the machine to find these
            for child in (thread / "children").read_text(encoding="ascii").split():
                threads += _threads(child)
    return False


def _threads(pid: str) -> list[Path]:
    """Return the folders of a process's threads, with its main thread last."""
    try:
        return list((PROCESSES / pid / "task").iterdir())[::-1]
    except OSError:
        return []
