"""Parts that work, but lack something: a slow PostgreSQL, a full disk, and a worker with little memory."""

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg

from drill import executions, injections, jobs, servers, situations, stack
from drill.faults import Bound, Fault, single_variant
from drill.history import Policy
from drill.injections import FAIL_POINT_TIMEOUT, DrillContext
from drill.stack import Stack

ROUND_TRIP = 0.2
"""Seconds that a slow PostgreSQL adds to each round trip."""

REPEATED_WITHIN = executions.MAX_LEASE + timedelta(seconds=10)

DISK_SIZE = "400m"

MEMORY = 1024**3
SMALL_QUEUE = "small"
HUNGRY_JOBS, HUNGRY_SECONDS = 60, 4
"""The number of functions and of commands for the small worker, and their duration. The functions need 3 GB."""


@contextmanager
def slow_database(context: DrillContext) -> Iterator[None]:
    with ExitStack() as links:
        for (_, store), link in context.stack.links.items():
            if store == "PostgreSQL":
                links.enter_context(link.slow(ROUND_TRIP / 2))
        yield


@contextmanager
def kill_worker_on_slow_database(context: DrillContext) -> Iterator[None]:
    """Kill a worker whose job has the longest lease. The job must start again within that lease and 10 s."""
    [name] = context.workload.register_jobs(jobs.function("drill.wait"), 1, datetime.now(UTC), jobs.LONG_SECONDS)

    def starts() -> list[datetime]:
        return sorted(start.at for start in context.recorder.starts() if start.task == name)

    servers.poll(starts, within=FAIL_POINT_TIMEOUT, description="the long job")
    with slow_database(context):
        time.sleep(situations.FULL_LEASE_AGE)
        killed_at = datetime.now(UTC)
        context.stack.of("worker")[0].kill()
        servers.poll(lambda: starts()[-1] > killed_at, within=3 * FAIL_POINT_TIMEOUT, description="its repetition")
        delay = starts()[-1] - killed_at
        description = f"the long job was repeated after {delay.total_seconds():.1f} s"
        print(description, flush=True)
        if delay > REPEATED_WITHIN:
            context.breaches.append(description)
        yield


def small_disk(folder: Path, exit_stack: ExitStack) -> Stack:
    """Run the usual servers, with PostgreSQL on a file system of its own."""
    disk = folder / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=755", "tmpfs", disk], check=True)
    exit_stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
    return stack.usual_stores(folder, exit_stack, database_folder=disk)


@contextmanager
def fill_disk(context: DrillContext) -> Iterator[None]:
    """Use up the disk. Tables can no longer grow, and PostgreSQL crashes when it needs another file for its log."""
    filler = context.stack.folder / "disk/filler"
    try:
        with contextlib.suppress(OSError), filler.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(1024**2))
        with contextlib.suppress(psycopg.OperationalError), _connect(context) as connection:
            for _ in range(10):  # otherwise the open file of the log would last for the whole fault
                connection.execute("SELECT pg_logical_emit_message(false, 'drill', ''), pg_switch_wal()")
        yield
    finally:
        filler.unlink()
    servers.poll(lambda: _is_writable(context), within=FAIL_POINT_TIMEOUT, description="PostgreSQL")


def _connect(context: DrillContext) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(context.stack.database_url.replace("+psycopg", ""), autocommit=True)


def _is_writable(context: DrillContext) -> bool:
    with contextlib.suppress(psycopg.OperationalError), _connect(context):
        return True
    return False


@contextmanager
def limit_memory(context: DrillContext) -> Iterator[None]:
    """Give a worker with 1 GB more work than fits. Its runs must wait, and none may be killed."""
    group = context.until_checked.enter_context(_control_group())
    options, env = f"--queues={SMALL_QUEUE}", context.stack.own("worker.small")
    worker = context.until_checked.enter_context(context.stack.spare("worker", options, **env))
    (group / "cgroup.procs").write_text(str(worker.pid))  # before it has imported anything
    injections.wait_up(context, worker)
    schedule, policy = {"type": "once", "at": datetime.now(UTC).isoformat()}, Policy(is_default=True, must_wait=True)
    names = set()
    for job in (jobs.function("drill.hungry"), jobs.command):
        in_queue = jobs.with_fields(job, queue=SMALL_QUEUE)
        names.update(context.workload.register(in_queue, HUNGRY_JOBS, schedule, policy, HUNGRY_SECONDS))
    servers.poll(
        lambda: names <= {start.task for start in context.recorder.starts()},
        within=3 * FAIL_POINT_TIMEOUT,
        description="the start of all jobs",
    )
    yield


@contextmanager
def _control_group() -> Iterator[Path]:
    """Create a control group with a limit of memory. In version 1 it lies below that of this process."""
    parent, limit_file = Path("/sys/fs/cgroup"), "memory.max"
    for line in Path("/proc/self/cgroup").read_text(encoding="utf-8").splitlines():
        _, controllers, name = line.split(":", 2)
        if controllers == "memory":
            parent, limit_file = parent / "memory" / name.lstrip("/"), "memory.limit_in_bytes"
    group = parent / f"punctual-drill-{os.getpid()}"
    group.mkdir()
    try:
        (group / limit_file).write_text(str(MEMORY))
        yield group
    finally:
        servers.poll(lambda: not (group / "cgroup.procs").read_text(), within=30, description="an empty group")
        group.rmdir()


FAULTS = (
    Fault(
        name="shortage: PostgreSQL slow",
        variants=single_variant("PostgreSQL slow", slow_database, ["PostgreSQL"], 60, 30),
        bound=Bound(max_after_repair=10, restarts=False),
        hits=1,
    ),
    Fault(
        name="shortage: worker killed while PostgreSQL is slow",
        variants=single_variant("worker killed", kill_worker_on_slow_database, ["PostgreSQL", "worker"]),
        bound=Bound(max_after_repair=10, interruptions=True),
        hits=1,
    ),
    Fault(
        name="shortage: worker with 1 GB",
        variants=single_variant("worker with 1 GB", limit_memory, ["worker"]),
        bound=Bound(worst=10, restarts=False),
        hits=1,
        needs_root=True,
    ),
    Fault(
        name="shortage: disk of PostgreSQL full",
        variants=single_variant("disk full", fill_disk, ["PostgreSQL"], 30, 15),
        bound=Bound(max_after_repair=10, restarts=False),
        hits=1,
        stores=small_disk,
        needs_root=True,
    ),
)
