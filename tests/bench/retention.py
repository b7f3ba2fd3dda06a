"""The lateness of runs while a month with a million runs is deleted."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from sqlalchemy import text

from app import clock, db
from bench import environment, lateness, load, scale
from bench.bursts import slot_ahead
from bench.figures import Figure

RUNS = 1_000_000
PER_SECOND = 50
SECONDS = scale.pick(180, tiny=80)
"""The retention job starts a minute after its beat."""

MONTH = (datetime.now(UTC) - timedelta(days=15 * 31)).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
NAMES = [f"{table}_{MONTH:%Y_%m}" for table in ("runs", "attempts")]

FILL = f"""
    INSERT INTO {NAMES[0]} (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt,
        worker, fired_at, published_at, started_at, attempt_started_at, finished_at, result)
    SELECT gen_random_uuid(), gen_random_uuid(), slot, 'bench', 'debug.echo', 'default', 'schedule', 0, 'succeeded', 1,
        'celery@bench', slot, slot, slot, slot, slot, '{{"args": [], "kwargs": {{"hello": "world"}}}}'
    FROM generate_series(%(first)s::timestamptz, %(first)s + interval '27 days',
        interval '27 days' / {scale.count(RUNS) - 1}) slot
"""


def retention() -> list[Figure]:
    """Measure a steady load, first alone and then while a month is deleted."""
    with _month():
        env = {"PUNCTUAL_RETENTION_DAYS": "400"}
        with load.running(env=env):
            load.warm_up()
            slots = lateness.instants(slot_ahead(PER_SECOND * SECONDS), scale.pick(PER_SECOND, tiny=2), SECONDS)
            load.fill(slots)
            load.wait_until_synced(before=slots[0])
            remaining = (slots[-1] - clock.now()).total_seconds()
            environment.wait(lambda: not _is_there(), within=remaining, missing=lambda: "the month was still there")
            ended = clock.now()
            last_seconds = ended - timedelta(seconds=5)
            remaining = (slots[-1] - clock.now()).total_seconds()
            load.wait_for("succeeded", len(slots), since=slots[0], within=remaining + 30)
        before_deletion, during_deletion = (
            _late(slots[0], last_seconds),
            _late(last_seconds - timedelta(seconds=1), ended),
        )
    name = f"{PER_SECOND}/s while a month of {RUNS:,} runs goes"
    return [
        *lateness.spread(f"{PER_SECOND}/s before", before_deletion),
        *lateness.spread(name, during_deletion),
    ]


@contextmanager
def _month() -> Iterator[None]:
    after = (MONTH + timedelta(days=32)).replace(day=1)
    with environment.connection() as server:
        try:
            for table, name in zip(("runs", "attempts"), NAMES, strict=True):
                server.execute(
                    f"CREATE TABLE {name} PARTITION OF {table} FOR VALUES FROM ('{MONTH}') TO ('{after}')".encode()
                )
            server.execute(FILL.encode(), {"first": MONTH})
            server.execute(f"VACUUM (ANALYZE) {NAMES[0]}".encode())
            yield
        finally:
            server.execute(f"DROP TABLE IF EXISTS {', '.join(NAMES)}".encode())


def _late(since: datetime, until: datetime) -> list[float]:
    """Return the latenesses of the slots between two instants, in seconds."""
    query = text(
        "SELECT extract(epoch FROM started_at - scheduled_for)::float FROM runs"
        " WHERE scheduled_for >= :since AND scheduled_for < :until"
    )
    with db.transaction() as session:
        return list(session.scalars(query, {"since": since, "until": until}))


def _is_there() -> bool:
    return bool(load.scalar("SELECT to_regclass(:name) IS NOT NULL", name=NAMES[0]))
