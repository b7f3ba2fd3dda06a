"""A table is recounted when it has outgrown the plans that were made for it."""

import pytest
from sqlalchemy import text
from support.firing import copy_runs
from support.stores import poll

from app import db, models
from app.dispatch import firing
from app.tasks import lifecycle
from beat.chores import upkeep, work

TASKS = 2_000
"""One row in a hundred checks its table, so all of them miss that once in 70 million times."""

ROWS = text("""
    SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE relkind = 'r' AND relname ~ ('^' || :table || '(_\\d+)*$')
""")


def counted(table):
    with db.transaction() as session:
        return session.scalar(ROWS, {"table": table})


@pytest.fixture
def create_burst(analyze, fields):
    """Return a function that creates due tasks in a transaction."""

    def create(session, count=TASKS):
        items = [fields(schedule={"type": "now"}) for _ in range(count)]
        return [task.id for task in lifecycle.create_many(session, db.now(session), items)]

    return create


def test_rows_that_were_uncommitted_during_an_analysis_are_counted_at_their_commit(create_burst, analyze):
    with db.transaction() as session:
        task_ids = create_burst(session)
        analyze("tasks")
    assert counted("tasks") == TASKS
    with db.transaction() as session:
        firing.record_due(session, db.now(session), task_ids)
        analyze("runs")
    assert counted("runs") == TASKS


def test_a_table_is_not_recounted_until_it_is_four_times_as_large(create_burst):
    with db.transaction() as session:
        task_ids = create_burst(session)
    with db.transaction() as session:
        create_burst(session, TASKS // 2)
        firing.record_due(session, db.now(session), task_ids[:1])
        copy_runs(session, 100)
    assert (counted("tasks"), counted("runs")) == (TASKS, 0)


def test_a_rollback_leaves_the_count_to_the_next_commit(create_burst):
    """Its count would hide the growth, although other connections have kept their plans."""
    with db.transaction() as session:
        create_burst(session)
        session.rollback()
    assert counted("tasks") == 0


def test_a_beat_recounts_a_table_that_autovacuum_had_locked(create_burst):
    with db.transaction() as vacuum:
        vacuum.execute(text("LOCK TABLE tasks IN SHARE UPDATE EXCLUSIVE MODE"))
        db.run_in_transaction(create_burst)
    assert counted("tasks") == 0
    db.engines().dispose()  # a connection may report its inserts only ten seconds later
    poll(lambda: "outgrown_tables" in work.find_chores())
    assert upkeep.recount_tables().work
    assert counted("tasks") == TASKS


def test_each_table_with_rows_for_tasks_or_runs_is_recounted(database):
    with db.transaction() as session:
        recounted = session.scalars(text("SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgname = 'recount'"))
        tables = models.Base.metadata.tables.values()
        assert {table.name for table in tables if {"task_id", "run_id"} & {*table.columns.keys()}} <= {*recounted}


@pytest.mark.thorough
def test_the_table_of_another_app_with_a_trigger_of_the_same_name_is_not_recounted(database):
    with db.transaction() as session:
        session.execute(text("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id"))
        function = "suppress_redundant_updates_trigger()"
        session.execute(
            text(f"CREATE TRIGGER recount BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION {function}")
        )
        outgrown = session.scalars(text("SELECT outgrown_tables()::regclass::text")).all()
        session.rollback()
    assert "orders" not in outgrown
