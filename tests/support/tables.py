"""Empties the tables of a database between tests."""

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
    "rollups",
    "keys",
    "limits",
    "audit",
    "incidents",
    "durations",
    "forecasts",
    "clock",
    "offers",
    "obstacles",
    "unchecked_tasks",
    "survey",
)

SIZE = text("SELECT sum(pg_relation_size(oid)) FROM pg_class WHERE relnamespace = 'public'::regnamespace")
MAX_DELETE = 3_000_000
"""Bytes of all tables and indexes up to which rows are deleted instead of truncating the tables."""

OWN_TARGETS = text("""
    INSERT INTO targets (name, queue, signature, documentation, last_seen_at) VALUES
    ('debug.echo', 'default', '(*args, **kwargs)', 'Returns its arguments.', now()),
    ('debug.fail', 'default', '(times=None)', 'Fails.', now()),
    ('debug.sleep', 'default', '(seconds)', 'Sleeps.', now()),
    ('http.request', 'default', '(url)', 'Calls a URL.', now())
""")

ENDED_OR_NOT = text("SELECT count(*) FROM runs WHERE (finished_at IS NULL) <> (state = ANY(:open))")


def empty(connection, keep=()):
    """Delete all rows, except Punctual's own targets and the rows of the tables in `keep`."""
    # for small tables, this takes 4 ms and TRUNCATE 60
    statement = "TRUNCATE {0}" if connection.scalar(SIZE) > MAX_DELETE else "DELETE FROM {0}"
    connection.execute(text("; ".join(statement.format(table) for table in TABLES if table not in keep)))
    connection.execute(OWN_TARGETS)


def check_runs(connection):
    """Require that exactly the open runs lack an end. `run_conditions.open_runs` relies on it."""
    from app.enums import OPEN  # noqa: PLC0415 - only after the environment is set

    assert connection.scalar(ENDED_OR_NOT, {"open": sorted(OPEN)}) == 0
