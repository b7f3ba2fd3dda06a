"""Lets a pool process finish its background work when it is replaced because of a target's lasting change.

The process leaves the pool first, so that its replacement starts at once. The worker's main process then watches it.
"""

import contextlib
import itertools
import logging
import os
import signal
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from billiard.common import terminate_handler_fired

from app.telemetry import metrics
from workers.attempt import background_work, stop_signal
from workers.celery_internals import pool_internals
from workers.celery_internals.threads import main_steps
from workers.pool import recycling, sizing

MAX_WAIT = 30.0
"""Seconds for which a replaced process waits for its threads and executors."""

EXIT_TIMEOUT = 2.0
"""Seconds after that wait, or after the grace period, until the main process kills it."""

MIN_CAPACITY = 8
"""Processes that may wait at once even if the machine has no spare memory."""

POLL_INTERVAL = 0.05

log = logging.getLogger(__name__)


class _Retired(NamedTuple):
    metrics_name: str
    kill_at: float


_retired: dict[int, _Retired] = {}
"""The processes that have left the pool, by id. Only the main thread changes it."""


class _Process:
    metrics_name = ""


# In a pool process


def name_metrics(index: int) -> None:
    """Continue the metrics of an ended process with this index. A retired one may still write to its files."""
    taken = {each.metrics_name for each in _retired.values()}  # as at the fork
    names = itertools.chain([f"child{index}"], (f"child{index}-{number}" for number in itertools.count(1)))
    _Process.metrics_name = next(name for name in names if name not in taken)
    metrics.reuse_name(_Process.metrics_name)


def finish_background_work(leave_pool: Callable[[str], None]) -> None:
    """Wait before the exit. The threads of an interrupted attempt must end at once, because another one may follow."""
    usage = recycling.usage
    if not usage.change or usage.is_interrupted or terminate_handler_fired() or not background_work.exists():
        return
    end = time.monotonic() + (MAX_WAIT if _has_room() else 0)
    leave_pool(_Process.metrics_name)
    if not background_work.finish(lambda: time.monotonic() > end or stop_signal.has_grace_ended()):
        log.warning("pool process %d ends with unfinished threads or executors of its targets", os.getpid())


def _has_room() -> bool:
    """Leave half of the spare capacity to runs, because a burst would otherwise fill the machine within seconds."""
    waiting = len(_retired)  # as at the fork
    return waiting < MIN_CAPACITY or waiting < sizing.capacity(0)


# In the main process


def accept(pool: Any) -> None:
    """Watch the processes that leave billiard's pool, and replace them."""

    def watch(pid: int, metrics_name: str) -> None:
        _retired[pid] = _Retired(metrics_name, time.monotonic() + MAX_WAIT + EXIT_TIMEOUT)
        main_steps.add(pool.maintain_pool)

    pool_internals.on_leaving(pool, watch)


def is_any_alive() -> bool:
    return any(map(pool_internals.is_running, tuple(_retired)))


def reap() -> None:
    """Collect the ended processes, and kill the overdue processes."""
    for pid, retired in tuple(_retired.items()):
        with contextlib.suppress(ChildProcessError):  # a project's code has collected it
            if not os.waitpid(pid, os.WNOHANG)[0]:
                if time.monotonic() > retired.kill_at:
                    os.kill(pid, signal.SIGKILL)
                continue
        del _retired[pid]


def wait() -> None:
    """Keep a stopping worker alive for these processes, because they die with it."""
    while _retired and not stop_signal.has_grace_ended():
        time.sleep(POLL_INTERVAL)
        reap()
    for pid, retired in _retired.items():
        _retired[pid] = retired._replace(kill_at=time.monotonic() + EXIT_TIMEOUT)
    while _retired:
        time.sleep(POLL_INTERVAL)
        reap()
