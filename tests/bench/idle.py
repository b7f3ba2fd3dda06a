"""`script/server` and the service at rest: processor time, memory and disk writes, with 100 hourly tasks.

Each runs on a new data folder with its own PostgreSQL and Redis. Shared memory is divided among the processes.
"""

import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import httpx
import psutil
from pydantic import SecretStr

from app import clock
from bench import environment, local_server, scale
from bench.figures import Figure
from deploy.server import supervisor
from deploy.server.stores import database, embedded_postgres, embedded_stores
from punctual import Client

TASKS = scale.count(100)
WARM_UP_SECONDS = scale.seconds(80)
"""Seconds after the start until the processes are idle, and have closed their spare connections."""

SECONDS = scale.seconds(60)
WRITE_SECONDS = scale.seconds(300)
"""Longer, because autovacuum and the file system write only now and then."""

SECTOR = 512
DAY = 86_400
BURST = scale.count(10_000)
BULK = scale.count(1_000)
BURST_LEAD = timedelta(seconds=scale.seconds(45))
AFTER_BURST_SECONDS = scale.seconds(600)
LONG_REST_SECONDS = scale.seconds(3600)

KINDS = {"postgres": "PostgreSQL", "redis-server": "Redis", "valkey-server": "Redis"} | {
    f"punctual-{name}": name for name in ("web", "beat", "worker", "flower")
}


@dataclass(frozen=True)
class Server:
    process: psutil.Process
    api: Client
    receiver: str
    data: Path


def idle() -> list[Figure]:
    with _server() as server:
        time.sleep(WARM_UP_SECONDS)
        figures = _usage("idle script/server", server)
    return figures + service()


def service() -> list[Figure]:
    with _server("--service") as server:
        time.sleep(WARM_UP_SECONDS)
        return _usage("idle service", server) + _writes("idle service", server)


def after_burst() -> list[Figure]:
    with _server("--service") as server:
        _burst(server)
        time.sleep(AFTER_BURST_SECONDS - SECONDS)
        return _usage("service after a burst", server)


def first_run() -> list[Figure]:
    """Measure at the receiver how late a call and a command are after an hour without a run."""
    with _server("--service", tasks=0) as server:
        slot = clock.now() + timedelta(seconds=LONG_REST_SECONDS)
        schedule = {"type": "once", "at": slot.isoformat()}
        post = f"import urllib.request as r; r.urlopen({server.receiver + '/0/0'!r}, b'')"
        command = {"target": "shell.run", "kwargs": {"argv": [sys.executable, "-S", "-c", post]}}
        for call in (_call(server), command):
            server.api.post("/tasks", call | {"schedule": schedule})
        time.sleep(LONG_REST_SECONDS)
        _wait_for_calls(server, 2)
        last = max(arrived for _, arrived in httpx.get(server.receiver, trust_env=False).json())
    return [Figure(name="service: first runs after an idle hour, delay", value=last - slot.timestamp(), unit="s")]


@contextmanager
def _server(*options: str, tasks: int = TASKS) -> Iterator[Server]:
    receiver_port = supervisor.free_port()
    with embedded_stores.temporary_folder() as data:
        url = local_server.configure(data)
        with (
            local_server.running(data, *options) as process,
            environment.running({"receiver": f"bench.receiver {receiver_port}"}),
            Client(url, os.environ["PUNCTUAL_ADMIN_KEY"]) as api,
        ):
            server = Server(process, api, f"http://127.0.0.1:{receiver_port}", data)
            minute = (clock.now().minute + 30) % 60  # not reached during the measurement
            hourly = _call(server) | {"schedule": {"type": "cron", "expression": f"{minute} * * * *"}}
            if tasks:
                api.post("/tasks/bulk", {"items": [hourly] * tasks})
            yield server


def _call(server: Server) -> dict:
    return {"target": "http.request", "kwargs": {"method": "POST", "url": f"{server.receiver}/100/0"}}


def _burst(server: Server) -> None:
    task = _call(server) | {"schedule": {"type": "once", "at": (clock.now() + BURST_LEAD).isoformat()}}
    for _ in range(BURST // BULK):
        server.api.post("/tasks/bulk", {"items": [task] * BULK})
    _wait_for_calls(server, BURST)


def _wait_for_calls(server: Server, count: int) -> None:
    def arrived() -> int:
        return int(httpx.get(f"{server.receiver}/count", trust_env=False).text)

    environment.wait(lambda: arrived() >= count, within=180, missing=lambda: f"{arrived()} calls arrived", every=1)


def _usage(title: str, server: Server) -> list[Figure]:
    started, before = time.monotonic(), _seconds(server)
    time.sleep(SECONDS)
    after, elapsed = _seconds(server), time.monotonic() - started
    shares = {kind: (after[kind] - before[kind]) / elapsed * 100 for kind in after}
    memory: Counter[str] = Counter()
    for kind, process in _processes(server):
        with suppress(psutil.NoSuchProcess):
            memory[kind] += process.memory_full_info().pss / 1e6
    figures = []
    for quantity, values, unit in (("processor time", shares, "% of a core"), ("memory", memory, "MB")):
        for kind, value in {"all": sum(values.values()), **values}.items():
            figures.append(Figure(name=f"{title}: {quantity} of {kind}", value=value, unit=unit))
    return figures


def _writes(title: str, server: Server) -> list[Figure]:
    started, disk, wal = time.monotonic(), _written_bytes(server), _wal_bytes(server)
    time.sleep(WRITE_SECONDS)
    days = (time.monotonic() - started) / DAY
    return [
        Figure(name=f"{title}: disk writes", value=(_written_bytes(server) - disk) / 1e9 / days, unit="GB a day"),
        Figure(name=f"{title}: write-ahead log", value=(_wal_bytes(server) - wal) / 1e6 / days, unit="MB a day"),
    ]


def _written_bytes(server: Server) -> int:
    """Return the bytes of all writes to the data folder's device, which include the file system's journal."""
    device = server.data.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if counters.exists():
        return int(counters.read_text(encoding="ascii").split()[6]) * SECTOR
    print("The data folder has no block device, so only the writes of the processes count.", file=sys.stderr)
    total = 0
    for _, process in _processes(server):
        with suppress(psutil.NoSuchProcess):
            total += process.io_counters().write_bytes
    return total


def _wal_bytes(server: Server) -> int:
    url = SecretStr(embedded_postgres.database_url(server.data))
    with database.connect(url) as connection:
        [(position,)] = connection.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
    return int(position)


def _seconds(server: Server) -> Counter[str]:
    """Return the processor time of each kind of process, including that of children which have ended."""
    seconds: Counter[str] = Counter()
    for kind, process in _processes(server):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            seconds[kind] += times.user + times.system + times.children_user + times.children_system
    return seconds


def _processes(server: Server) -> Iterator[tuple[str, psutil.Process]]:
    for process in (server.process, *server.process.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            yield KINDS.get(process.name(), "the supervisor"), process
