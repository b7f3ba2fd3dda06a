"""Past months add nothing to a pull, whatever dead entries their indexes have. Their open runs are still found."""

from datetime import UTC, datetime
from uuid import uuid4

import pytest
from sqlalchemy import text
from support.buffers import buffers_read
from support.firing import find_lines, sweep_all
from support.past_runs import add, past_run

from app import clock, db
from app.dispatch import sweep
from app.messages import LineKey, RunReference
from app.runs import attempts, recent_months, transitions
from beat.routines.retention import RetentionJob

MONTH = "runs_2001_01"
SLOT = datetime(2001, 1, 9, tzinfo=UTC)
LINE = LineKey("default", "debug.echo", "", 5)

BURST = f"""
    INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at)
    SELECT gen_random_uuid(), gen_random_uuid(), '{SLOT}', '', 'debug.echo', 'default', 'schedule', 0, 'queued', 1,
        '{SLOT}'
    FROM generate_series(1, 10000);
    UPDATE runs SET state = 'succeeded', finished_at = fired_at
"""


def execute(statement):
    with db.long_connection() as connection:
        return connection.execute(statement)


@pytest.fixture
def past_month(database):
    execute(f"CREATE TABLE {MONTH} PARTITION OF runs FOR VALUES FROM ('2001-01-01 UTC') TO ('2001-02-01 UTC')")
    yield
    execute(f"DROP TABLE {MONTH}")


@pytest.fixture
def past_burst(past_month):
    """Ten thousand runs have ended, and no vacuum has followed. PostgreSQL has noted that their entries are dead."""
    execute(BURST)
    find_lines()
    recent_months.condition()


def count_buffers(step, monkeypatch):
    """Return the buffers of the past month that a step reads, with the statements of workers in its transaction."""
    call = db.DriverStatement.__call__
    with db.lookups() as session, monkeypatch.context() as patch:
        patch.setattr(db.DriverStatement, "__call__", lambda self, values, *_, **__: call(self, values, session))
        step(session)  # a new plan reads the indexes too
        before = buffers_read(session, MONTH)
        step(session)
        return buffers_read(session, MONTH) - before


def test_pulls_and_their_searches_do_not_read_a_past_burst(past_burst, register, monkeypatch):
    task = register()
    add([past_run(clock.now(), "queued", task_id=task["id"], target="debug.sleep")])
    search = sweep.Search()

    def pull(_session):
        for _ in range(50):
            assert search.find_lines(["default"])
            sweep.claim({LINE: sweep.Share(2, newest=1)}, "one@host", uuid4())

    assert count_buffers(pull, monkeypatch) < 50  # one check may fall into this time


def test_the_overlap_check_of_a_large_batch_reads_little_of_a_past_burst(past_burst, monkeypatch):
    task_ids = [uuid4() for _ in range(100)]
    assert 0 < count_buffers(lambda session: transitions.open_tasks(session, task_ids), monkeypatch) < 20


def test_a_run_that_is_opened_in_a_past_month_overlaps_at_once_and_is_pulled_soon(past_month, create, still_clock):
    task = create()
    sweep.claim({LINE: sweep.Share(1)}, "one@host", uuid4())
    run = past_run(SLOT, "pending", task_id=task.id)
    add([run])
    with db.transaction() as session:
        assert transitions.open_tasks(session, [task.id, *(uuid4() for _ in range(100))]) == {task.id}
    still_clock.advance(recent_months.CHECK_INTERVAL)
    assert [message.id for message in sweep_all()] == [run["id"]]


@pytest.mark.parametrize("is_past", [False, True])
def test_a_claim_and_its_result_search_a_past_month_only_for_a_run_of_it(past_month, create, monkeypatch, is_past):
    run = past_run(SLOT if is_past else clock.now(), "queued", task_id=create().id)
    add([run])
    reference = RunReference(task=run["task_id"], run=run["id"], slot=run["scheduled_for"], attempt=1)
    locks = text(f"SELECT mode FROM pg_locks WHERE pid = pg_backend_pid() AND relation = '{MONTH}'::regclass")
    call = db.DriverStatement.__call__
    with db.lookups() as session:
        monkeypatch.setattr(db.DriverStatement, "__call__", lambda self, values, *_: call(self, values, session))
        assert attempts.claim([reference.key], "one@host", uuid4()).runs.keys() == {run["id"]}
        assert attempts.finish([attempts.Success(reference)]) == {reference: "succeeded"}
        assert ("RowExclusiveLock" in session.scalars(locks).all()) == is_past


def options(table):
    [options] = execute(f"SELECT coalesce(reloptions, '{{}}') FROM pg_class WHERE relname = '{table}'").fetchone()
    return dict(option.split("=") for option in options)


def test_autovacuum_cleans_the_indexes_of_past_months_however_large_they_are(past_month):
    RetentionJob().prune()
    assert options(MONTH) == {
        "autovacuum_vacuum_scale_factor": "0",
        "autovacuum_vacuum_threshold": "1000",
        "vacuum_index_cleanup": "on",
    }
    assert options(f"runs_{clock.now():%Y_%m}") == {}


def test_a_month_keeps_the_vacuum_settings_of_its_operator(past_month):
    execute(f"ALTER TABLE {MONTH} SET (autovacuum_vacuum_scale_factor = 0.01)")
    RetentionJob().prune()
    assert options(MONTH) == {"autovacuum_vacuum_scale_factor": "0.01"}


def test_a_month_that_is_being_vacuumed_gets_its_settings_later(past_month):
    with db.transaction() as session:
        session.execute(text(f"LOCK TABLE {MONTH} IN SHARE UPDATE EXCLUSIVE MODE"))
        assert execute("SELECT close_months()").fetchone() == (0,)
    assert execute("SELECT close_months()").fetchone() == (1,)
