"""The load of the busiest PostgreSQL server with one, two and four shards, and the pause of a split.

Each shard gets an embedded server, even if TEST_DATABASE_URL is set.
"""

import os
import random
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from unittest import mock

from app import clock, db, settings
from app.db import engine, shards
from bench import environment, lateness, load, population, scale, usage
from bench.figures import Figure
from deploy.server.backups import members, restore
from deploy.server.shards.addresses import Addresses
from deploy.server.splitting import plan, split
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import data_files

COUNTS = (1, 2, 4)
PROCESSES = max(COUNTS)
"""The beats of all shards together, and their workers. Fewer beats would fire larger batches, which cost less."""

PER_SECOND = 100
SECONDS = scale.seconds(20)

LEAD_TIME = timedelta(seconds=10)
"""The time to create the tasks and their entries, which is not measured."""

SPLIT_TASKS = 100_000


def busiest_server() -> list[Figure]:
    """Measure the same single runs with each number of shards."""
    seconds, figures = {}, []
    for count in COUNTS:
        used, together = _measure(count)
        seconds[count] = used
        name = f"{count} shard{'s' if count > 1 else ''}, {PER_SECOND}/s: busiest server"
        figures.append(Figure(name=f"{name}, processor per run", value=used / PER_SECOND / SECONDS * 1000, unit="ms"))
        if count > 1:
            figures.append(Figure(name=f"{name}, share of one shard", value=used / seconds[1] * 100, unit="%"))
        # A slow machine fires more runs at once, which costs less. Shares are comparable only if this is about 1.
        figures.append(Figure(name=f"{name}, runs per firing", value=together, unit="runs"))
    return figures


def split_pause() -> list[Figure]:
    """Measure the division of the tasks between a database and its copy."""
    tasks = scale.count(SPLIT_TASKS)
    with _servers(2) as addresses:
        with using(addresses.urls[:1]), environment.connection() as connection:
            population.add_tasks(connection, tasks, "now() + interval '1 day' + n * interval '1 s'", {})
        restore.copy(*addresses.urls)
        for shard, url in enumerate(addresses.urls):
            with members.connection(shard, url) as connection:
                connection.execute("VACUUM ANALYZE")
                connection.execute("CHECKPOINT")
        with plan.check(addresses) as checked:
            started = time.monotonic()
            split.divide(checked, _ignore)
            seconds = time.monotonic() - started
            kept = [each.connection.execute("SELECT FROM tasks").rowcount for each in checked.databases]
    if sum(kept) != tasks:
        raise environment.NotReached(f"the shards have {kept} of {tasks} tasks, so the figure is invalid")
    return [Figure(name=f"split of {SPLIT_TASKS:,} tasks into two shards: pause", value=seconds, unit="s")]


def _measure(count: int) -> tuple[float, float]:
    """Return the processor seconds of the busiest server, and its mean number of runs that were fired together."""
    with _servers(count) as addresses:
        if count > 1:
            with plan.check(addresses) as checked:
                split.divide(checked, _ignore)
                split.clean(checked, _ignore)
        with using(addresses.urls), _running(count):
            servers = {}
            for shard in range(count):
                with shards.on(shard):
                    load.warm_up()
                    servers[str(shard)] = usage.postgresql()
            start = clock.now() + LEAD_TIME
            shares = _register(lateness.instants(start, scale.pick(PER_SECOND, tiny=20), SECONDS), count)
            time.sleep(max(0, (start - clock.now()).total_seconds()))
            meter = usage.Meter(servers)
            time.sleep(SECONDS + 1)
            used = meter.used()
            for shard, slots in enumerate(shares):
                with shards.on(shard):
                    _require_finished(slots, within=SECONDS + 1, since=start)
            busiest = max(used, key=used.__getitem__)
            with shards.on(int(busiest)):
                query = f"SELECT count(*)::float / count(DISTINCT fired_at) FROM runs WHERE {load.OWN_RUNS}"
                return used[busiest], load.scalar(query, since=start, target=load.TARGET)


def _register(slots: Sequence[datetime], count: int) -> list[list[datetime]]:
    """Create each task in a random shard, as single requests would. Return the slots of each shard."""
    rng = random.Random(count)
    shares: list[list[datetime]] = [[] for _ in range(count)]
    for slot in slots:
        rng.choice(shares).append(slot)
    for shard, share in enumerate(shares):
        with shards.on(shard):
            load.register(share)
    for shard in range(count):
        with shards.on(shard):
            load.wait_until_synced(before=slots[0])
    return shares


def _require_finished(slots: Sequence[datetime], *, within: float, since: datetime) -> None:
    """Reject a round with runs that ended after the measurement, because their work is missing in it."""
    query = f"SELECT count(*) FROM runs WHERE {load.OWN_RUNS} AND state = 'succeeded' AND finished_at <= :end"
    finished = load.scalar(query, since=since, target=load.TARGET, end=since + timedelta(seconds=within))
    if finished != len(slots):
        raise environment.NotReached(f"{finished} of {len(slots)} runs of shard {shards.current()} succeeded in time")


@contextmanager
def _servers(count: int) -> Iterator[Addresses]:
    """Start a server for each shard. The first one has Punctual's tables, and the others are empty."""
    with ExitStack() as stack:
        urls = []
        for _ in range(count):
            data = stack.enter_context(embedded_stores.temporary_folder())
            stack.enter_context(data_files.lock_folder(data))
            urls.append(stack.enter_context(embedded_postgres.run(data)))
        restore.migrate(urls[0])
        yield Addresses(urls=urls, link_urls=urls, buckets=settings.load().PUNCTUAL_BUCKETS)


@contextmanager
def using(urls: Sequence[str]) -> Iterator[None]:
    """Let this process and its children use these databases. Empty Redis and the queues afterwards."""
    _forget_connections()
    try:
        with mock.patch.dict(os.environ, DATABASE_URL=urls[0], PUNCTUAL_SHARD_URLS=" ".join(urls[1:])):
            yield
    finally:
        _forget_connections()
        environment.clean(len(urls))


def _forget_connections() -> None:
    db.engines().dispose()
    engine.leave_other_shards()
    db.engines.cache_clear()
    settings.load.cache_clear()


@contextmanager
def _running(count: int) -> Iterator[None]:
    """Run the same number of beats and workers, divided among the shards."""
    processes = scale.pick(PROCESSES, tiny=count)
    started = clock.now()
    with ExitStack() as stack:
        for number in range(processes):
            lines = {f"beat.{number}": load.BEAT, f"worker.{number}": load.WORKER}
            stack.enter_context(environment.running(lines, {"PUNCTUAL_SHARD": str(number % count)}))
        for shard in range(count):
            with shards.on(shard):
                environment.wait(
                    lambda: load.is_target_offered(started),
                    within=60,
                    missing=lambda: f"no worker of shard {shards.current()} was up",
                )
        environment.wait(lambda: load.is_shared_by(processes), within=60, missing=lambda: "a beat had no bucket")
        yield


def _ignore(_line: str) -> None:
    pass
