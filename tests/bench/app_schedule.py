"""`punctual.celery:Scheduler` with many rows of django-celery-beat in SQLite: delay of edits, and idle cost."""

import os
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
from support import agenda as agendas

from bench import environment, scale
from bench.api import WEB
from bench.figures import Figure

ROWS = 20_000
IDLE_SECONDS = 60
EDITS = 5


def many_rows() -> list[Figure]:
    rows = scale.count(ROWS)
    with _running() as agenda:
        agenda.edit("create_many", rows)
        started = time.monotonic()
        process = psutil.Process(agenda.follow().pid)
        _wait(f"SELECT count(*) >= {rows} FROM source_entries")
        first_copy = time.monotonic() - started
        saved, silent = (_edit(agenda, action, rows) for action in ("change", "change_silently"))
        used, started = _processor_time(process), time.monotonic()
        time.sleep(scale.seconds(IDLE_SECONDS))
        share = (_processor_time(process) - used) / (time.monotonic() - started)
        memory = process.memory_info().rss
    name = f"{ROWS:,} rows of an app"
    return [
        Figure(name=f"{name}: first copy", value=first_copy, unit="s"),
        Figure(name=f"{name}: save(), median", value=statistics.median(saved), unit="s"),
        Figure(name=f"{name}: save(), worst", value=max(saved), unit="s"),
        Figure(name=f"{name}: update(), worst", value=max(silent), unit="s"),
        Figure(name=f"{name}: idle share of a core", value=100 * share, unit="%"),
        Figure(name=f"{name}: memory", value=memory / 2**20, unit="MiB"),
    ]


def _edit(agenda: agendas.Agenda, action: str, rows: int) -> list[float]:
    """Return the seconds until each of some edits is in its task. Each follows a scan at once, the worst case."""
    delays = []
    for number in range(scale.pick(EDITS, tiny=1)):
        name = f"row {number * rows // EDITS}"
        agenda.edit(action, name, text=action)
        started = time.monotonic()
        _wait(f"SELECT kwargs ->> 'text' = '{action}' FROM tasks WHERE name = '{name}' AND state = 'active'")
        delays.append(time.monotonic() - started)
    return delays


def _wait(query: str) -> None:
    with environment.connection() as database:
        environment.wait(
            lambda: bool(next(iter(database.execute(query).fetchone() or ()), None)),
            within=300,
            missing=lambda: f"this is still false: {query}",
        )


def _processor_time(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


@contextmanager
def _running() -> Iterator[agendas.Agenda]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = {"HOST": "127.0.0.1", "PORT": str(port), "PUNCTUAL_EXTERNAL_TARGETS": "agenda.*@agenda"}
    client = {
        "PUNCTUAL_URL": f"http://127.0.0.1:{port}",
        "PUNCTUAL_KEY": os.environ["PUNCTUAL_ADMIN_KEY"],
        "AGENDA_BROKER": os.environ["BROKER_URL"],
    }
    with tempfile.TemporaryDirectory() as folder, environment.running({"web": WEB}, server):
        agendas.install(Path(folder, "packages"), os.environ)
        with closing(agendas.Agenda("bench", "django", Path(folder), Path(folder, "packages"), client)) as agenda:
            yield agenda
