"""Ordinary work with default settings, judged where it arrives. An unrelated task is due one second after it."""

import statistics
import subprocess
import tempfile
import threading
import time
import venv
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import psutil

from bench import defaults_worker, environment, http, load, scale, usage
from bench.figures import Figure
from bench.receiver import HOSTS

CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = :name"
HANGING = "/600000/0"

OWN_FUNCTION = """
import atexit, time

def note():
    with open("work", "a") as file:
        file.write(f"{time.time()}\\n")
    atexit.register(lambda: open("cpu", "a").write(f"{time.process_time()}\\n"))
"""


class Row:
    """One measurement: its slot, its figures, and the peak use of its worker."""

    def __init__(self, name: str, count: int, folder: Path, receiver: http.Receiver) -> None:
        self.name, self.folder, self.receiver = name, folder, receiver
        self.slot = load.burst_slot(count)
        [self.worker] = [each for each in psutil.Process().children() if "workers.main:celery_app" in each.cmdline()]
        self.idle_processes = len(self.worker.children(recursive=True))
        self.figures: list[Figure] = []
        self.memory = self.connections = 0.0
        self.ended = threading.Event()

    def add(self, name: str, value: float, unit: str = "s") -> None:
        self.figures.append(Figure(name=f"{self.name}: {name}", value=value, unit=unit))

    def watch(self) -> None:
        pause = 1.0
        while not self.ended.wait(pause):
            started, memory = time.thread_time(), 0
            for process in (self.worker, *self.worker.children(recursive=True)):
                with suppress(psutil.Error):
                    memory += process.memory_full_info().pss
            connections = load.scalar(CONNECTIONS, name=defaults_worker.NAME)
            self.memory, self.connections = max(self.memory, memory / 1e6), max(self.connections, connections)
            pause = max(1.0, 25 * (time.thread_time() - started))

    def last_start(self, name: str, count: int, slot: datetime) -> float:
        file = self.folder / name
        environment.wait(
            lambda: file.exists() and len(file.read_text().split()) >= count,
            within=300,
            missing=lambda: f"not all runs of {name} had started",
        )
        delays = [float(start) - slot.timestamp() for start in file.read_text().split()]
        if min(delays) < 0:
            raise environment.NotReached(f"a run of {name} started {-min(delays):.3f} s before its slot")
        return max(delays)

    def calls(self, count: int, slot: datetime, host: str, path: str) -> None:
        load.fill([slot] * count, target=http.TARGET, kwargs={"method": "POST", "url": self.receiver.url(host) + path})

    def last_arrival(self, count: int, slot: datetime, state: str = "succeeded") -> float:
        load.wait_for(state, count, since=slot, within=180, target=http.TARGET)
        runs = load.scalar(
            "SELECT array_agg(id) FROM runs WHERE scheduled_for = :slot AND target = :target",
            slot=slot,
            target=http.TARGET,
        )
        arrivals = self.receiver.arrivals()
        return max(arrivals[str(run)] for run in runs) - slot.timestamp()


@contextmanager
def _row(name: str, count: int) -> Iterator[Row]:
    # the receiver stops first, so that the worker need not wait for hanging calls
    with (
        tempfile.TemporaryDirectory() as folder,
        load.running(worker="bench.defaults_worker"),
        http.receiving() as receiver,
    ):
        row = Row(name, count, Path(folder), receiver)
        later = row.slot + timedelta(seconds=1)
        load.register([later], "bench.bystander", {"file": f"{folder}/bystander", "seconds": 0})
        threading.Thread(target=row.watch, daemon=True).start()
        try:
            yield row
            row.add("unrelated task", row.last_start("bystander", 1, later))
        finally:
            row.ended.set()
        row.add("worker's memory", row.memory, "MB")
        row.add("worker's connections", row.connections, "")
        row.add("lost attempts", load.scalar("SELECT count(*) FROM runs WHERE attempt > 1 OR reason = 'lost'"), "")


def _work(name: str, count: int, target: str, seconds: int) -> list[Figure]:
    count = scale.pick(count, tiny=2)
    seconds = scale.seconds(seconds)
    with _row(name, count) as row:
        file = str(row.folder / "work")
        command = {"argv": ["sh", "-c", f'date +%s.%N >>"$0"; sleep {seconds}', file]}
        kwargs = command if target == "shell.run" else {"file": file, "seconds": seconds}
        load.fill([row.slot] * count, target=target, kwargs=kwargs)
        load.wait_until_set_up(row.slot)
        row.add("last start", row.last_start("work", count, row.slot))
        load.wait_for("succeeded", count, since=row.slot, within=300, target=target)
        ended = time.monotonic()
        environment.wait(
            lambda: len(row.worker.children(recursive=True)) <= row.idle_processes,
            within=90,
            missing=lambda: "the worker had not shrunk",
        )
        row.add("idle size after", time.monotonic() - ended)
    return row.figures


def short_commands() -> list[Figure]:
    """Measure commands that only record their start, and the CPU time of their burst."""
    count = scale.pick(300, tiny=2)
    with _row("300 short commands", count) as row:
        argv = ["sh", "-c", 'date +%s.%N >>"$0"', str(row.folder / "work")]
        load.fill([row.slot] * count, target="shell.run", kwargs={"argv": argv})
        load.wait_until_set_up(row.slot)
        meter = usage.BurstMeter(row.slot)
        row.add("last start", row.last_start("work", count, row.slot))
        load.wait_for("succeeded", count, since=row.slot, within=60, target="shell.run")
        row.figures += meter.per_run(row.name, count)
    return row.figures


def own_python() -> list[Figure]:
    """Calls that are due together, and the CPU time that their Pythons need beyond that of `python -c pass`."""
    count = scale.pick(60, tiny=2)
    with _row("60 calls in their own Python", count) as row:
        venv.create(row.folder / "venv", symlinks=True)
        (row.folder / "jobs.py").write_text(OWN_FUNCTION)
        python = str(row.folder / "venv/bin/python")
        slot = row.slot
        kwargs = {"argv": [python], "cwd": str(row.folder), "call": {"function": "jobs:note"}}
        load.fill([slot] * count, target="shell.run", kwargs=kwargs)
        load.wait_until_set_up(slot)
        row.add("last start", row.last_start("work", count, slot))
        load.wait_for("succeeded", count, since=slot, within=300, target="shell.run")
        used = statistics.median(map(float, (row.folder / "cpu").read_text().split()))
        argv = [python, "-c", "import time; print(time.process_time())"]
        bare = statistics.median(float(subprocess.check_output(argv)) for _ in range(count))
        row.add("CPU time of each, beyond a bare Python", 1000 * (used - bare), "ms")
    return row.figures


def _hanging(count: int, hosts: int, after: int) -> list[Figure]:
    with _row(f"{count:,} calls hang on {hosts}", count) as row:
        for host in HOSTS[1 : hosts + 1]:
            row.calls(scale.count(count) // hosts, row.slot, host, HANGING)
        later = row.slot + timedelta(seconds=scale.seconds(after))
        row.calls(20, later, HOSTS[0], "/100/0")
        load.wait_until_set_up(row.slot)
        row.add(f"20 healthy, {after} s later", row.last_arrival(20, later))
    return row.figures


def _answered(status: int, state: str) -> list[Figure]:
    count = scale.count(10_000)
    with _row(f"10,000 calls answered with {status}", count) as row:
        row.calls(count, row.slot, HOSTS[0], f"/100/0/{status}")
        load.wait_until_set_up(row.slot)
        row.add("last arrival", row.last_arrival(count, row.slot, state))
    return row.figures


def waiting() -> list[Figure]:
    """The writes of the whole PostgreSQL server while calls wait for their answers."""
    count = scale.pick(2_000, tiny=16)
    with _row("2,000 waiting calls", count) as row:
        for host in HOSTS[:8]:
            row.calls(count // 8, row.slot, host, HANGING)
        load.wait_until_set_up(row.slot)
        load.wait_for("running", count, since=row.slot, within=60, target=http.TARGET)
        start, seconds = load.scalar("SELECT CAST(pg_current_wal_lsn() AS text)"), scale.seconds(15)
        time.sleep(seconds)
        written = load.scalar("SELECT pg_current_wal_lsn() - CAST(:start AS pg_lsn)", start=start)
        row.add("WAL per second", float(written) / seconds / 1000, "KB")
    return row.figures


commands = partial(_work, "500 commands of 40 s", 500, "shell.run", 40)
functions = partial(_work, "100 functions of 8 s", 100, "bench.wait", 8)
threads = partial(_work, "1,000 threaded of 5 s", 1_000, "bench.threaded", 5)
computing = partial(_work, "40 functions compute 1 s", 40, "bench.compute", 1)
hanging_4 = partial(_hanging, 4_800, 4, 6)
hanging_20 = partial(_hanging, 4_800, 20, 6)
hanging_50k = partial(_hanging, 50_000, 1, 12)
succeeding = partial(_answered, 200, "succeeded")
failing = partial(_answered, 500, "failed")
