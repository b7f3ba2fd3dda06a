"""Empties the tables of a database between tests."""

from contextlib import contextmanager

from sqlalchemy import text

TABLES = (
    "tasks",
    "task_terms",
    "task_versions",
    "sources",
    "source_entries",
    "source_gates",
    "app_queues",
    "due_followers",
    "due_reports",
    "last_successes",
    "long_output",
    "followed_tasks",
    "outgoing_outcomes",
    "shard_membership",
    "calendars",
    "runs",
    "attempts",
    "output",
    "heartbeats",
    "targets",
    "saved_responses",
    "nodes",
    "vanished_nodes",
    "machines",
    "rollups",
    "keys",
    "limits",
    "audit",
    "incidents",
    "durations",
    "forecasts",
    "clock",
    "write_probe",
    "offers",
    "obstacles",
    "unchecked_tasks",
    "survey",
)

FIRST_USER_OID = 16_384
"""Lower numbers belong to PostgreSQL's own tables."""

SIZES = text(f"""
    SELECT coalesce(pg_partition_root(oid), oid::regclass)::text, sum(pg_relation_size(oid))
    FROM pg_class WHERE oid >= {FIRST_USER_OID} AND relkind = 'r' GROUP BY 1
""")
MAX_DELETE = 1_000_000
"""Bytes of all tables up to which rows are deleted instead of truncating the tables."""

FORGET_STATISTICS = f"DELETE FROM pg_statistic WHERE starelid >= {FIRST_USER_OID}"
"""TRUNCATE resets the row counts, but keeps the statistics of columns."""

OWN_TARGETS = text("""
    INSERT INTO targets (name, queue, signature, documentation, last_seen_at) VALUES
    ('debug.echo', 'default', '(*args, **kwargs)', 'Returns its arguments.', now()),
    ('debug.fail', 'default', '(times=None)', 'Fails.', now()),
    ('debug.sleep', 'default', '(seconds)', 'Sleeps.', now()),
    ('http.request', 'default', '(url)', 'Calls a URL.', now())
""")

PARTITIONS = text("SELECT oid::regclass::text FROM pg_class WHERE relispartition AND relkind = 'r'")

ENDED_OR_NOT = text("SELECT count(*) FROM runs WHERE (finished_at IS NULL) <> (state = ANY(:open))")


def empty(connection, keep=()):
    """Delete all rows, except Punctual's own targets and the rows of the tables in `keep`."""
    was_analyzed = connection.execute(text(FORGET_STATISTICS)).rowcount  # the next test's plans must not depend on it
    sizes = dict(connection.execute(SIZES).all())
    names = [table for table in TABLES if table not in keep]
    if was_analyzed or sum(sizes.values()) > MAX_DELETE:
        connection.execute(text(f"TRUNCATE {', '.join(names)}"))
    else:  # for small tables, this takes 4 ms and TRUNCATE 60
        connection.execute(text("; ".join(f"DELETE FROM {table}" for table in names if sizes.get(table))))
    connection.execute(OWN_TARGETS)


@contextmanager
def temporary_partitions(begin):
    """Drop the partitions that are created in the block. `begin` opens a transaction."""
    with begin() as connection:
        before = set(connection.scalars(PARTITIONS))
    yield
    with begin() as connection:
        for name in set(connection.scalars(PARTITIONS)) - before:
            connection.execute(text(f"DROP TABLE {name}"))


def check_runs(connection):
    """Require that exactly the open runs lack an end. `run_conditions.open_runs` relies on it."""
    from app.enums import OPEN  # noqa: PLC0415 - only after the environment is set

    assert connection.scalar(ENDED_OR_NOT, {"open": sorted(OPEN)}) == 0
