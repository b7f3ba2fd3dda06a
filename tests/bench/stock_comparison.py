"""The same work with stock Celery and RedBeat, measured from its results. The figures have the same names."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from app import clock
from bench import bursts, environment, lateness, scale, stock_celery
from bench.figures import STOCK, Figure

BEAT = "celery -A bench.stock_celery:app beat -S redbeat.RedBeatScheduler -l WARNING"
WORKER = "celery -A bench.stock_celery:app worker --concurrency=2 -l WARNING"
WARM_UP = 60


def burst() -> list[Figure]:
    return measure(10_000, "burst of 10,000", stock_celery.echo)


def burst_20ms() -> list[Figure]:
    return measure(2_000, "burst of 2,000 that sleep 20 ms", stock_celery.pause)


def measure(count: int, name: str, task: Any, *, is_daily: bool = False) -> list[Figure]:
    """Entries due at the same instant: the start of the last one, and the time when its result was stored."""
    count = scale.count(count)
    with running(beats=1):
        _warm_up()
        slot = bursts.minute_ahead(count) if is_daily else bursts.slot_ahead(count)
        stock_celery.register([slot] * count, task, is_daily=is_daily)
        _wait_for(count, within=(slot - clock.now()).total_seconds() + 180)
        results = _results()
    started = max(started - due for due, started, _ in results)
    finished = max(finished - due for due, _, finished in results)
    return [
        Figure(name=f"{name}: last started", value=started, unit="s", system=STOCK),
        Figure(name=f"{name}: last finished", value=finished, unit="s", system=STOCK),
    ]


def steady() -> list[Figure]:
    """Measure a steady load at the same instants as Punctual's."""
    with running(beats=1):
        _warm_up()
        slots = lateness.instants(bursts.slot_ahead(lateness.PER_SECOND * lateness.SECONDS))
        stock_celery.register(slots)
        _wait_for(len(slots), within=(slots[-1] - clock.now()).total_seconds() + 180)
        return lateness.spread(lateness.STEADY, [started - due for due, started, _ in _results()], STOCK)


def backlog() -> list[Figure]:
    """Measure the results per second of messages that a worker finds when it starts. Its start is not counted."""
    with running(beats=1, workers=0):
        with running():
            _warm_up()
        _send(bursts.BACKLOG)
        with running():
            _wait_for(bursts.BACKLOG, within=300)
        results = _results()
    duration = max(finished for *_, finished in results) - min(started for _, started, _ in results)
    name = "backlog of 20,000: recorded"
    return [Figure(name=name, value=bursts.BACKLOG / duration, unit="runs/s", system=STOCK)]


@contextmanager
def running(*, beats: int = 0, workers: int = 1) -> Iterator[None]:
    """Run stock processes. Yield when the worker answers; until then beat has an empty schedule."""
    lines = {f"stock beat.{n}": BEAT for n in range(beats)} | {f"stock worker.{n}": WORKER for n in range(workers)}
    with environment.running(lines):
        if workers:
            environment.wait(
                lambda: bool(stock_celery.app.control.ping(timeout=0.5)),
                within=60,
                missing=lambda: "stock's worker was not up",
            )
        yield


def _warm_up() -> None:
    """Send a few dozen messages, to open connections and create the table, and fire an entry, to see beat work."""
    _send(WARM_UP)
    _wait_for(WARM_UP, within=30)
    stock_celery.register([clock.now() + timedelta(seconds=1)])
    _wait_for(WARM_UP + 1, within=30)
    with environment.connection() as database:
        database.execute("TRUNCATE celery_taskmeta")


def _send(count: int) -> None:
    with stock_celery.app.connection_for_write() as connection, connection.Producer() as producer:
        for _ in range(count):
            stock_celery.echo.apply_async(producer=producer)


def count_stored() -> int:
    with environment.connection() as database:
        table = database.execute("SELECT to_regclass('celery_taskmeta')").fetchone()
        if table is None or table[0] is None:
            return 0
        row = database.execute("SELECT count(*) FROM celery_taskmeta").fetchone()
        return row[0] if row else 0


def _wait_for(count: int, *, within: float) -> None:
    environment.wait(
        lambda: count_stored() >= count,
        within=within,
        missing=lambda: f"{count_stored()} of {count} of stock's results were stored",
    )


def _results() -> list[tuple[float, float, float]]:
    """Return for each result its due time (0 if no entry sent it), start and storage, in seconds since 1970."""
    query = "SELECT result, extract(epoch FROM date_done AT TIME ZONE 'UTC')::float FROM celery_taskmeta"
    with environment.connection() as database:
        results = [(json.loads(result), stored) for result, stored in database.execute(query)]
    return [(result["slot"] or 0.0, result["started_at"], stored) for result, stored in results]
