"""Many one-time tasks due at the same instant: the time until the last one was fired, published, started and finished.

Also a backlog that a worker finds when it starts: the runs that it records per second.
"""

from datetime import datetime, timedelta

from app import clock
from bench import load, scale, usage
from bench.figures import Figure

SYNCED_PER_SECOND = 1_000
"""The part of the time before the slot that syncing entries may take."""

BACKLOG = scale.count(20_000)


def burst() -> list[Figure]:
    return measure(10_000, "burst of 10,000")


def burst_50k() -> list[Figure]:
    return measure(50_000, "burst of 50,000")


def burst_100k() -> list[Figure]:
    return measure(100_000, "burst of 100,000")


def burst_new() -> list[Figure]:
    return measure(10_000, "burst of 10,000 of a target that never ran", is_new=True)


def burst_20ms() -> list[Figure]:
    return measure(2_000, "burst of 2,000 that sleep 20 ms", "bench.pause")


def backlog() -> list[Figure]:
    return _backlog("backlog of 20,000: recorded", single=True)


def backlog_batched() -> list[Figure]:
    return _backlog("backlog of 20,000, in batches: recorded", single=False)


def slot_ahead(count: int) -> datetime:
    """Return a whole second that leaves enough time to create `count` tasks for it."""
    return clock.now().replace(microsecond=0) + timedelta(seconds=6 + scale.count(count) / SYNCED_PER_SECOND)


def minute_ahead(count: int, per_second: int = SYNCED_PER_SECOND) -> datetime:
    """Return a whole minute that leaves enough time to create `count` tasks for it."""
    return (clock.now() + timedelta(seconds=70 + count / per_second)).replace(second=0, microsecond=0)


def measure(
    count: int, name: str, target: str = load.TARGET, *, is_new: bool = False, is_daily: bool = False
) -> list[Figure]:
    count = scale.count(count)
    with load.running(env={"PUNCTUAL_TASK_MODULES": "bench.pausing"}):
        load.warm_up(target)
        if is_new:
            load.set_duration(None)
        slot = load.burst_slot(count)
        if is_daily:
            slot = (slot + timedelta(seconds=59)).replace(second=0)
        load.fill([slot] * count, target=target)
        if is_daily:
            load.make_daily(slot)
        load.wait_until_set_up(slot)
        meter = usage.BurstMeter(slot)
        load.wait_for("succeeded", count, since=slot, within=usage.LEAD + 60 + count / 100, target=target)
        costs = meter.per_run(name, count)
        runs = load.delays_after_slot(slot, target)
    # a run that was claimed before the beat had recorded its sending has no such timestamp
    last = {
        column: max((run[column] for run in runs if run[column] is not None), default=None)
        for column in load.TIME_COLUMNS
    }
    delays = [
        Figure(name=f"{name}: last {column.removesuffix('_at')}", value=value, unit="s")
        for column, value in last.items()
        if value is not None
    ]
    return delays + costs


def _backlog(name: str, *, single: bool) -> list[Figure]:
    """Fire runs while no worker is up, then measure how fast a worker records them. Its start is not counted."""
    with load.running(beats=1, workers=0):
        with load.running(beats=0):
            load.warm_up()
        if single:  # beats send each run of a slow target in a separate message
            load.set_duration(timedelta(seconds=1))
        slot = slot_ahead(BACKLOG)
        load.fill([slot] * BACKLOG)
        load.wait_until_synced(before=slot)
        remaining = (slot - clock.now()).total_seconds()
        load.wait_for("queued", BACKLOG, since=slot, within=remaining + 60)
        with load.running(beats=0):
            load.wait_for("succeeded", BACKLOG, since=slot, within=300)
        runs = load.delays_after_slot(slot)
    seconds = max(run["finished_at"] for run in runs) - min(run["started_at"] for run in runs)
    return [Figure(name=name, value=BACKLOG / seconds, unit="runs/s")]
