"""Beats correct the row counts of tables that were analyzed during a large transaction."""

import pytest
from sqlalchemy import text
from support.stores import poll

from app import db
from app.dispatch import firing
from app.tasks import lifecycle
from beat import chores

TASKS = 1_000

ROWS = text("""
    SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE relkind = 'r' AND relname ~ ('^' || :table || '(_\\d+)*$')
""")


def recount():
    return chores.recount_tables().work


def counted(table):
    with db.transaction() as session:
        return session.scalar(ROWS, {"table": table})


def analyze(table):
    with db.long_connection() as connection:
        connection.execute(f"ANALYZE {table}")


@pytest.fixture
def create_burst(database, fields):
    """Return a function that creates due tasks in a transaction.

    Autovacuum is off, because it would count them too. The tables are truncated, so that the sample covers all pages.
    """

    def alter(change):
        with db.transaction() as session:
            for table in session.scalars(text("SELECT relid::text FROM pg_partition_tree('runs') WHERE isleaf")).all():
                session.execute(text(f"ALTER TABLE {table} {change}"))
            session.execute(text(f"ALTER TABLE tasks {change}; TRUNCATE tasks, task_terms, runs"))

    def create(session):
        db.set_time_limit(session, db.TimeLimit(seconds=300, advice=""))
        items = [fields(schedule={"type": "now"}) for _ in range(TASKS)]
        return [task.id for task in lifecycle.create_many(session, db.now(session), items)]

    db.engines().dispose()  # the connections of earlier tests could still report their changes
    alter("SET (autovacuum_enabled = false)")
    yield create
    alter("RESET (autovacuum_enabled)")


def test_tasks_that_were_uncommitted_during_an_analysis_are_counted(create_burst):
    with db.transaction() as session:
        create_burst(session)
        analyze("tasks")
    assert counted("tasks") == 0
    poll(recount)
    assert (counted("tasks"), recount()) == (TASKS, 0)


def test_runs_that_were_uncommitted_during_an_analysis_are_counted(create_burst):
    with db.transaction() as session:
        task_ids = create_burst(session)
    analyze("tasks")
    with db.transaction() as session:
        db.set_time_limit(session, db.TimeLimit(seconds=300, advice=""))
        firing.record_due(session, db.now(session), task_ids)
        analyze("runs")
    assert counted("runs") == 0
    poll(recount)
    assert (counted("runs"), recount()) == (TASKS, 0)
