"""The lateness of a steady load beside 10 million active tasks, while beats fill Redis again and again.

Redis starts empty. It is emptied during the first rebuild, and again when it is full or after MAX_REBUILD seconds.
This needs 10 GB of memory and 20 GB of disk. The waiting tasks have no search terms, which firing never reads.
"""

import sys
import time
from datetime import datetime, timedelta

from app import clock, settings
from beat import redbeat_entries
from bench import environment, lateness, load, population, scale
from bench.figures import Figure

TASKS = 10_000_000
PER_SECOND = scale.pick(100, tiny=5)

INTERVAL = scale.pick(60, tiny=8)
"""Seconds between two slots of a task of the steady load."""

MAX_REBUILD = 900

STEADY_COLUMNS = {
    "name": "'steady-' || n",
    "schedule": f"jsonb_build_object('type', 'interval', 'every', {INTERVAL}, 'anchor', {population.ISO_SLOT})",
    "synced_version": "0",
}

DELAYS = """
    SELECT array_agg(extract(epoch FROM started_at - scheduled_for)::float) FROM runs
    WHERE task_name LIKE 'steady-%' AND state = 'succeeded' AND scheduled_for >= :since AND scheduled_for < :until
"""


def size_10m() -> list[Figure]:
    name = f"{TASKS:,} tasks"
    with environment.connection() as connection:
        with population.loading(connection, "tasks"):
            population.add_tasks(connection, scale.count(TASKS), "now() + interval '3 h' + n * interval '3 s'", {})
        connection.execute("ANALYZE tasks")
        _report("the table is filled")
        with load.running():
            start = _second() + timedelta(seconds=scale.seconds(20))
            slot = f"timestamptz '{start}' + (n - 1) * interval '1 s' / {PER_SECOND}"
            population.add_tasks(connection, PER_SECOND * INTERVAL, slot, STEADY_COLUMNS)
            time.sleep(INTERVAL)
            first_loss = _empty_redis()
            rebuild = _wait_for_rebuild(name)
            second_loss = _empty_redis()
            time.sleep(INTERVAL)
            end = _second()
            time.sleep(scale.seconds(30))  # for the runs of the last slots
    return [
        *rebuild,
        *_lateness(f"{name}, start", start, first_loss),
        *_lateness(f"{name}, first loss", first_loss, second_loss),
        *_lateness(f"{name}, second loss", second_loss, end),
    ]


def _empty_redis() -> datetime:
    emptied_at = _second()
    environment.client().flushdb(asynchronous=True)
    _report("Redis is empty")
    return emptied_at


def _wait_for_rebuild(name: str) -> list[Figure]:
    client, buckets, started = environment.client(), range(settings.load().PUNCTUAL_BUCKETS), time.monotonic()
    synced_keys = [redbeat_entries.synced_key(bucket) for bucket in buckets]
    while client.exists(*synced_keys) < len(buckets) and time.monotonic() < started + MAX_REBUILD:
        time.sleep(1)
    entries = sum(client.zcard(redbeat_entries.schedule_key(bucket)) for bucket in buckets)
    return [
        Figure(name=f"{name}: rebuild", value=time.monotonic() - started, unit="s"),
        Figure(name=f"{name}: rebuilt", value=entries, unit="entries"),
        Figure(name=f"{name}: memory of Redis", value=client.info("memory")["used_memory"] / 1e9, unit="GB"),
    ]


def _lateness(name: str, since: datetime, until: datetime) -> list[Figure]:
    delays = load.scalar(DELAYS, since=since, until=until)
    if not delays:
        raise environment.NotReached(f"{name}: no run succeeded")
    slots = (until - since).total_seconds() * PER_SECOND
    return [
        *lateness.spread(name, delays),
        Figure(name=f"{name}: due", value=slots, unit="slots"),
        Figure(name=f"{name}: not run within 10 s", value=slots - sum(each <= 10 for each in delays), unit="slots"),
    ]


def _second() -> datetime:
    return clock.now().replace(microsecond=0)


def _report(event: str) -> None:
    print(f"size-10m: {clock.now():%H:%M:%S} {event}", file=sys.stderr, flush=True)
