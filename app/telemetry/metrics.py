"""All counters and histograms for Prometheus. `app.telemetry.metrics_server` serves them and adds the gauges.

A process and its children store their metrics in files of one folder, so that one scrape covers all of them.
"""

import atexit
import contextlib
import fcntl
import os
import shutil
import tempfile
from bisect import bisect_left
from collections import Counter as Counted
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

from prometheus_client import Counter, Histogram, values

from app.enums import Reason, RunState, Trigger
from app.telemetry import metric_files

PREFIX = "punctual-metrics-"
LOCK = "lock"

SHORT_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Bucket bounds in seconds, for operations that take milliseconds."""

LATENESS_BUCKETS = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0)
"""Bucket bounds in seconds for lateness. They include 10 s, because runs must start within that time."""

DURATION_BUCKETS = (0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1800.0, 7200.0)
"""Bucket bounds in seconds for the duration of a target's call."""


def _parent() -> Path:
    """Return the folder in which each parent process creates its own folder.

    It is in memory if possible, because a busy disk must not delay a run.
    """
    shared = Path("/dev/shm")  # noqa: S108 - a fixed name on Linux
    return shared if shared.is_dir() and os.access(shared, os.W_OK) else Path(tempfile.gettempdir())


def _new_folder() -> Path:
    """Name this process's folder, and remove the abandoned folders of processes that were killed."""
    parent = _parent()
    with contextlib.suppress(OSError):
        for other in parent.glob(f"{PREFIX}*"):
            if _is_abandoned(other):
                shutil.rmtree(other, ignore_errors=True)
    return parent / f"{PREFIX}{os.urandom(8).hex()}"


def _lock(folder: Path) -> int:
    """Hold a shared lock on a folder for as long as this process or a child lives. Return the inode of the lock."""
    is_new = not (folder / LOCK).exists()
    path = folder / (f".{os.getpid()}.db" if is_new else LOCK)
    descriptor = os.open(path, os.O_CREAT | os.O_RDWR, 0o600)
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    if is_new:
        # Already locked, so that no other process considers it abandoned. If two processes race here, one lock wins.
        path.rename(folder / LOCK)
    return os.fstat(descriptor).st_ino


def _is_abandoned(folder: Path) -> bool:
    """Return whether the folder's process and all its children have ended. Each of them holds the lock.

    Return False for a folder without a lock file, because it is still being created. Also return False for a folder of
    another account, because its lock file cannot be opened.
    """
    try:
        with (folder / LOCK).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # a folder with other files is the user's, whatever its name
        return all(path.name == LOCK or path.suffix == ".db" for path in folder.iterdir())
    except OSError:
        return False


class _Process:
    """The name of this process's files: its id, or a name taken over from a process that ended."""

    name: str | None = None
    owner = os.getpid()
    folder = _new_folder()
    lock_inode = 0

    @classmethod
    def location(cls) -> tuple[Path, str]:
        return cls.folder, cls.name or str(os.getpid())

    @classmethod
    def claim_folder(cls) -> bool:
        """Create the folder and lock it, also after a logout has deleted it. Return False if that fails."""
        try:
            cls.folder.mkdir(mode=0o700, exist_ok=True)
            if cls.folder.lstat().st_uid != os.geteuid():  # any account can take the name of a deleted folder
                return False
            lock = cls.folder / LOCK
            if not (lock.exists() and lock.stat().st_ino == cls.lock_inode):
                cls.lock_inode = _lock(cls.folder)
        except OSError:
            return False
        return True


def reuse_name(name: str) -> None:
    """Continue the files of an earlier process with this name, which has ended.

    Otherwise the folder would get another file each time a pool replaces a process.
    """
    _Process.name = name


def use_new_folder() -> None:
    """Separate the metrics of this forked process and its children from those of its parent."""
    _Process.owner, _Process.folder = os.getpid(), _new_folder()
    _Process.lock_inode = 0
    _Process.claim_folder()  # now, so that the children inherit the lock


def folder() -> Path:
    """Return the folder in which this process and its children store their metrics."""
    return _Process.folder


def owner() -> int:
    """Return the id of the parent process, which serves the metrics of its children too."""
    return _Process.owner


@atexit.register
def _remove_folder() -> None:
    if os.getpid() == _Process.owner:
        shutil.rmtree(_Process.folder, ignore_errors=True)


metric_files.Value.locate = _Process.location
metric_files.Value.claim_folder = _Process.claim_folder
values.ValueClass = metric_files.Value

# Runs. The process that changes a run's state counts it after its commit.
RUNS_FIRED = Counter("punctual_runs_fired", "Runs that were recorded to be executed.", ["trigger"])
RUNS = Counter("punctual_runs", "Runs that reached a state, by state and reason.", ["state", "reason"])
LATENESS = Histogram(
    "punctual_run_lateness_seconds",
    "Seconds from the scheduled time to the start of the first attempt, by the worker's clock.",
    ["queue"],
    buckets=LATENESS_BUCKETS,
)
DURATION = Histogram(
    "punctual_attempt_duration_seconds", "Duration of a target's call.", ["target"], buckets=DURATION_BUCKETS
)

# Publishing.
MESSAGES = Counter("punctual_messages", "Messages sent to the broker, by result.", ["result"])

# Beats.
TICK = Histogram("punctual_tick_seconds", "Duration of a tick, without its waiting time.", buckets=SHORT_BUCKETS)
LEASES = Counter("punctual_leases", "Leases that were acquired, released or lost.", ["move"])
ENTRIES = Counter("punctual_entries_written", "Entries that were written to Redis.")
CHORE = Histogram("punctual_chore_seconds", "Duration of one execution of a chore.", ["chore"], buckets=SHORT_BUCKETS)
CHORE_WORK = Counter("punctual_chore_work", "Items that a chore processed, such as runs or incidents.", ["chore"])
CHORE_FAILURES = Counter(
    "punctual_chore_failures", "Failed executions of a chore (a background job of Punctual).", ["chore"]
)

# Web.
REQUESTS = Histogram(
    "punctual_http_request_seconds",
    "Duration of the requests that web processes served.",
    ["endpoint", "method", "status"],
    buckets=SHORT_BUCKETS,
)

# All processes.
UNAVAILABLE = Counter("punctual_database_unavailable", "Transactions that failed because PostgreSQL was unavailable.")


def start_at_zero() -> None:
    """Create the series with fixed labels, because `rate` and `increase` ignore the first sample of a series."""
    failures = {Reason.ERROR, Reason.TIMEOUT, Reason.LOST, Reason.REJECTED, Reason.BUSY}
    for counter, *labels in (
        (RUNS, [RunState.SUCCEEDED], [""]),
        (RUNS, [RunState.RETRYING, RunState.FAILED], failures),
        (RUNS, [RunState.CANCELLED, RunState.SKIPPED], set(Reason) - failures - {Reason.NOTHING_TO_DO}),
        (RUNS, [RunState.SKIPPED], [Reason.NOTHING_TO_DO]),
        (RUNS_FIRED, Trigger),
        (MESSAGES, ["confirmed", "refused", "returned", "none"]),
        (LEASES, ["acquired", "released", "lost"]),
    ):
        for combination in product(*labels):
            counter.labels(*combination).inc(0)


def start_chores_at_zero(*chores: str) -> None:
    for metric, chore in product((CHORE, CHORE_WORK, CHORE_FAILURES), chores):
        metric.labels(chore)


@contextlib.contextmanager
def measure_turn(chore: str) -> Iterator[None]:
    """Measure a turn of a chore, and count it if it fails."""
    with CHORE.labels(chore).time(), CHORE_FAILURES.labels(chore).count_exceptions():
        yield


def count_runs(state: str, reason: str | None = None, count: int = 1) -> None:
    """Count runs that reached a state."""
    if count:
        RUNS.labels(state, reason or "").inc(count)


def add_measurements(histogram: Histogram, measurements: Sequence[float]) -> None:
    """Add many measurements at once. Adding each by itself costs several times as much."""
    for bucket, count in Counted(bisect_left(histogram._upper_bounds, value) for value in measurements).items():  # noqa: SLF001
        histogram._buckets[bucket].inc(count)  # noqa: SLF001
    if measurements:
        histogram._sum.inc(sum(measurements))  # noqa: SLF001


def _locks() -> list[Any]:
    """Return the lock that all values of prometheus_client share, and the lock of each metric."""
    metrics = [item for item in globals().values() if isinstance(item, Counter | Histogram) and hasattr(item, "_lock")]
    return [metric._lock for metric in metrics] + [metric_files.lock]  # noqa: SLF001


_LOCKS = _locks()


def _acquire_locks() -> None:
    """Hold all locks during a fork. If another thread held one, it would stay locked in the child for ever."""
    for lock in _LOCKS:
        lock.acquire()


def _release_locks() -> None:
    for lock in reversed(_LOCKS):
        with contextlib.suppress(RuntimeError):
            lock.release()


os.register_at_fork(before=_acquire_locks, after_in_parent=_release_locks, after_in_child=_release_locks)
