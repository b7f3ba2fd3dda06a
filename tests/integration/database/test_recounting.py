"""Beats correct the row counts of tables that were analyzed during a large transaction."""

import pytest
from sqlalchemy import text
from support.stores import poll

from app import db
from app.dispatch import firing
from app.tasks import lifecycle
from beat.chores import upkeep

TASKS = 1_000

ROWS = text("""
    SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE relkind = 'r' AND relname ~ ('^' || :table || '(_\\d+)*$')
""")


def recount():
    return upkeep.recount_tables().work


def counted(table):
    with db.transaction() as session:
        return session.scalar(ROWS, {"table": table})


@pytest.fixture
def create_burst(analyze, fields):
    """Return a function that creates due tasks in a transaction."""

    def create(session):
        items = [fields(schedule={"type": "now"}) for _ in range(TASKS)]
        return [task.id for task in lifecycle.create_many(session, db.now(session), items)]

    return create


def test_tasks_that_were_uncommitted_during_an_analysis_are_counted(create_burst, analyze):
    with db.transaction() as session:
        create_burst(session)
        analyze("tasks")
    assert counted("tasks") == 0
    poll(recount)
    assert (counted("tasks"), recount()) == (TASKS, 0)


def test_runs_that_were_uncommitted_during_an_analysis_are_counted(create_burst, analyze):
    with db.transaction() as session:
        task_ids = create_burst(session)
    analyze("tasks")
    with db.transaction() as session:
        firing.record_due(session, db.now(session), task_ids)
        analyze("runs")
    assert counted("runs") == 0
    poll(recount)
    assert (counted("runs"), recount()) == (TASKS, 0)
