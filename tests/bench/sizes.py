"""Figures that may grow with the number of tasks.

The duration of a tick is measured in this process, on a scheduler without its chores, from the call of `tick` to its
return. A wake-up is sent before, so that the tick does all its work and does not wait. Memory and rebuild are measured
on a real beat process.
"""

import statistics
import time
from datetime import timedelta

import psutil

from app import clock
from app.broker.celery_app import celery_app
from app.dispatch import wakeup
from beat import main as _configured  # noqa: F401 - configures the Celery app of a beat
from beat.scheduler import PunctualScheduler
from bench import environment, load, scale
from bench.figures import Figure

DISTANCE = timedelta(days=300)
SPREAD = 40 * 86_400
"""Seconds over which the distant slots are spread."""

TICKS = 20
DUE = 100
DUE_TICKS = scale.pick(3, tiny=1)
MEGABYTE = 1024 * 1024


def size_1k() -> list[Figure]:
    return _size(1_000)


def size_100k() -> list[Figure]:
    return _size(100_000)


def size_1m() -> list[Figure]:
    return _size(1_000_000)


def _size(count: int) -> list[Figure]:
    name = f"{count:,} tasks"
    count = scale.count(count)
    with load.running(beats=0):
        pass  # starts a worker, which announces its targets and is not needed afterwards
    distant = clock.now() + DISTANCE
    load.fill([distant + timedelta(seconds=n % SPREAD) for n in range(count)], synced=True)
    with environment.connection() as database:
        database.execute("VACUUM ANALYZE tasks")  # autovacuum would have done so in a real installation
    return [*_rebuild(name, count), *_ticks(name)]


def _rebuild(name: str, count: int) -> list[Figure]:
    """Start a beat with an empty Redis, as after FLUSHALL, and measure how it fills it."""
    client = environment.client()
    with environment.running({"beat": load.BEAT}):
        environment.wait(load.is_rebuilt, within=60 + count / 1000, missing=lambda: "the first mirroring was not done")
        client.flushdb()
        empty, started = client.info("memory")["used_memory"], time.monotonic()
        environment.wait(
            load.is_rebuilt, within=60 + count / 1000, missing=lambda: "the rebuild was not done", every=0.02
        )
        duration = time.monotonic() - started
        resident = sum(beat.memory_info().rss for beat in psutil.Process().children() if "beat" in beat.cmdline())
        entry = (client.info("memory")["used_memory"] - empty) / count
    return [
        Figure(name=f"{name}: rebuild", value=count / duration, unit="entries/s"),
        Figure(name=f"{name}: Redis per entry", value=entry, unit="bytes"),
        Figure(name=f"{name}: resident memory of beat", value=resident / MEGABYTE, unit="MB"),
    ]


def _ticks(name: str) -> list[Figure]:
    scheduler = PunctualScheduler(celery_app, lazy=True)
    try:
        environment.wait(
            lambda: _tick(scheduler) > 0 and load.is_rebuilt(), within=60, missing=lambda: "it led no bucket"
        )
        idle = [_tick(scheduler) for _ in range(TICKS)]
        busy = [_busy_tick(scheduler) for _ in range(DUE_TICKS)]
    finally:
        scheduler.leases.release()
        scheduler.publisher.close()
    return [
        Figure(name=f"{name}: idle tick", value=statistics.median(idle) * 1000, unit="ms"),
        Figure(name=f"{name}: tick with {DUE} due", value=statistics.median(busy) * 1000, unit="ms"),
    ]


def _tick(scheduler: PunctualScheduler) -> float:
    """Return the seconds that a tick takes for its work."""
    wakeup.wakeup_sender().send(wakeup.Wakeup(bucket=0))
    started = time.monotonic()
    scheduler.tick()
    return time.monotonic() - started


def _busy_tick(scheduler: PunctualScheduler) -> float:
    slot = clock.now() + timedelta(seconds=3)
    load.register([slot] * DUE)
    while (slot - clock.now()).total_seconds() > 0.3:
        _tick(scheduler)
        time.sleep(0.05)
    time.sleep(max(0.0, (slot - clock.now()).total_seconds() + 0.002))
    duration = _tick(scheduler)
    load.wait_for("queued", DUE, since=slot, within=1)
    return duration
