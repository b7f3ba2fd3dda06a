"""A start after seven days without any process, with tasks that are due every minute."""

import time
from datetime import timedelta

from app import clock
from bench import environment, lateness, load, population, scale
from bench.figures import Figure

TASKS = 10_000

NEW_TASKS, NEW_INTERVAL = scale.pick(120, tiny=24), 0.5
"""One-time tasks that fall due during the recovery, and the seconds between them."""

MINUTELY = {
    "name": "'minutely-' || n",
    "schedule": """'{"type": "cron", "expression": "* * * * *", "timezone": "Europe/Berlin"}'::jsonb""",
    "jitter": "interval '60 s'",  # so that no two tasks share their slots
    "created_at": "slot - interval '1 h'",
    "updated_at": "slot - interval '1 h'",
}

BEHIND = """
    SELECT (SELECT count(*) FROM tasks WHERE state = 'active' AND next_run_at < :since)
        + (SELECT count(*) FROM runs WHERE finished_at IS NULL AND scheduled_for < :since)
"""

DELAYS = """
    SELECT array_agg(extract(epoch FROM coalesce(started_at, now()) - scheduled_for)::float) FROM runs
    WHERE task_name LIKE :names AND state <> 'skipped' AND scheduled_for BETWEEN :since AND :until
"""

SKIPPED = "SELECT count(*) FROM runs WHERE state = 'skipped' AND scheduled_for BETWEEN :since AND :until"


def after_seven_days() -> list[Figure]:
    """Measure from the moment when the beats hold all buckets and the worker is up."""
    with load.running():
        load.warm_up()
    with environment.connection() as connection:
        population.add_tasks(
            connection, scale.count(TASKS), "date_trunc('minute', now()) - interval '7 days'", MINUTELY
        )
        connection.execute("ANALYZE tasks")
        environment.client().flushdb()
        launched = time.monotonic()
        with load.running():
            since, start_seconds = clock.now(), time.monotonic() - launched
            slot = f"timestamptz '{since}' + interval '1 s' + n * interval '{NEW_INTERVAL} s'"
            population.add_tasks(connection, NEW_TASKS, slot, {"synced_version": "0"})
            environment.wait(
                lambda: not load.scalar(BEHIND, since=since),
                within=600,
                missing=lambda: f"{load.scalar(BEHIND, since=since)} tasks had not caught up",
                every=0.5,
            )
            caught_up = time.monotonic() - launched
            until = since + timedelta(seconds=1 + NEW_TASKS * NEW_INTERVAL)
            time.sleep(max(0.0, (until - clock.now()).total_seconds()) + scale.seconds(15))
    name, period = f"start after seven days, {TASKS:,} tasks", {"since": since, "until": until}
    return [
        Figure(name=f"{name}: processes ready", value=start_seconds, unit="s"),
        Figure(name=f"{name}: all caught up, from the launch", value=caught_up, unit="s"),
        *lateness.spread(f"{name}, one-time tasks", load.scalar(DELAYS, names="reminder-%", **period)),
        *lateness.spread(f"{name}, their next slots", load.scalar(DELAYS, names="minutely-%", **period)),
        Figure(name=f"{name}: next slots skipped", value=load.scalar(SKIPPED, **period), unit="slots"),
    ]
