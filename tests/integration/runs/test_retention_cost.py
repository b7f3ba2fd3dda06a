"""The retention job reads in proportion to the rows that it deletes, and not to the rows that stay."""

from datetime import timedelta

import pytest
from sqlalchemy import text
from support.buffers import buffers_read
from support.past_runs import count

from app import clock, db, settings
from app.models import Task
from app.runs import retention
from app.tasks import lifecycle
from beat.routines import retention as beat_retention

pytestmark = pytest.mark.thorough

STAYING = 2_000

ROWS_READ = text("SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_user_tables")

LAST_RUNS = """
    INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at,
                      finished_at)
    SELECT gen_random_uuid(), id, {slot}, name, target, queue, 'schedule', 0, 'succeeded', 1, {slot}, {ended}
    FROM tasks WHERE description = :kind
"""


class CountingJob(beat_retention.RetentionJob):
    def _execute(self, step):
        def counted(session, now):
            before = self.counter(session)
            result = step(session, now)
            self.total += self.counter(session) - before
            return result

        return super()._execute(counted)

    def _rest(self, worked):
        pass

    def count_pass(self, prefix=""):
        """Return the buffers that one pass reads of the relations with this prefix."""
        return self.measure_pass(lambda session: buffers_read(session, prefix))

    def measure_pass(self, counter):
        self.total, self.counter = 0, counter
        self.prune()
        return self.total


def days_ago(days):
    return f"now() - interval '{days} days'"


def execute(statement, **values):
    with db.transaction() as session:
        return session.execute(text(statement), values)


def count_deleted(kind):
    return execute("SELECT FROM tasks WHERE state = 'deleted' AND description = :kind", kind=kind).rowcount


def add_runs(kind, slot, ended=None):
    execute(LAST_RUNS.format(slot=slot, ended=ended or slot), kind=kind)


@pytest.fixture
def add_tasks(analyze, fields, monkeypatch):
    """Return a function that adds completed reminders with their runs. Its keywords are SQL for other values."""
    monkeypatch.setattr(retention, "TASKS_PER_BATCH", 20)
    monkeypatch.setattr(retention, "RUNS_PER_BATCH", 20)
    with db.transaction() as session:
        template = lifecycle.create(session, db.now(session), fields()).id

    def add(kind, number, **values):
        values = {
            "id": f"CAST(md5('{kind}' || n) AS uuid)",
            "name": f"'{kind}' || n",
            "description": f"'{kind}'",
            "state": "'completed'",
            "next_run_at": "NULL",
            "updated_at": days_ago(100),
            "last_run_at": days_ago(40),
        } | values
        columns = [f'"{column.name}"' for column in Task.__table__.columns]
        selected = ", ".join(values.get(column.strip('"'), column) for column in columns)
        rows = f"SELECT {selected} FROM tasks, generate_series(1, {number}) AS n WHERE id = :template"
        execute(f"INSERT INTO tasks ({', '.join(columns)}) {rows}", template=template)
        if values["last_run_at"] != "NULL":
            add_runs(kind, "last_run_at")

    return add


@pytest.fixture
def keep_runs_for(monkeypatch):
    def keep(days):
        monkeypatch.setenv("PUNCTUAL_RETENTION_DAYS", str(days))
        settings.load.cache_clear()

    yield keep
    settings.load.cache_clear()


@pytest.mark.parametrize("is_analyzed", [True, False])
def test_recent_and_owned_tasks_add_nothing_to_the_deletion_of_reminders(add_tasks, analyze, is_analyzed):
    analyze("tasks, runs")
    add_tasks("recent", STAYING, last_run_at=days_ago(20))
    add_tasks("owned", STAYING, labels="jsonb_build_object('owner', 'shop')", updated_at=days_ago(500))
    add_tasks("due", 100, updated_at=days_ago(50))
    if is_analyzed:
        analyze("tasks, runs")
    assert CountingJob().count_pass() < 100 * 100
    assert [count_deleted(kind) for kind in ("recent", "owned", "due")] == [0, 0, 100]
    CountingJob().count_pass()  # PostgreSQL notes the dead entries
    assert CountingJob().count_pass("tasks") < 20


@pytest.fixture(
    params=[
        "predecessor",
        *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("run manually", "deleted with runs")),
    ]
)
def add_staying(request, add_tasks, keep_runs_for):
    """Add old tasks that no index can tell from those to delete. Return a function that ends their reason to stay."""
    if request.param == "predecessor":
        add_tasks("staying", STAYING)
        followers = {"predecessor_id": "CAST(md5('staying' || n) AS uuid)", "state": "'active'", "last_run_at": "NULL"}
        add_tasks("follower", STAYING, **followers)
        return lambda: execute("DELETE FROM tasks WHERE description = 'follower'")
    if request.param == "run manually":
        add_tasks("staying", STAYING)
        add_runs("staying", days_ago(2))
    else:
        keep_runs_for(0)
        add_tasks("staying", STAYING, state="'deleted'")
    return lambda: execute("TRUNCATE runs")


def test_old_tasks_that_must_stay_are_read_once_a_day(add_tasks, add_staying, still_clock):
    def count_staying():
        return count_deleted("staying"), execute("SELECT FROM tasks WHERE description = 'staying'").rowcount

    before = count_staying()
    add_tasks("due", 200, last_run_at=days_ago(35))
    add_tasks("removed", 200, state="'deleted'", updated_at=days_ago(500), last_run_at="NULL")
    job = CountingJob()
    assert job.count_pass() < 20 * STAYING + 100 * 400
    assert (count_deleted("due"), count_deleted("removed"), count_staying()) == (200, 0, before)
    add_tasks("due later", 1, last_run_at=days_ago(31))
    assert job.count_pass("tasks") < 50
    assert count_deleted("due later") == 1

    add_staying()
    still_clock.advance(beat_retention.RECHECK_INTERVAL)
    execute("DELETE FROM clock")  # otherwise the day would look like a jump of the clock
    job.count_pass()
    assert count_staying() in {(STAYING, STAYING), (0, 0)} - {before}


def test_runs_that_have_ended_lately_are_read_once_while_expired_runs_are_deleted(add_tasks, keep_runs_for):
    keep_runs_for(7)
    add_tasks("backfilled", STAYING, state="'paused'", last_run_at="NULL")
    add_runs("backfilled", f"{days_ago(9)} + random() * interval '1 h'", ended=days_ago(6))
    add_tasks("expired", 1_000, state="'paused'", last_run_at=days_ago(8))
    assert CountingJob().measure_pass(lambda session: session.scalar(ROWS_READ)) < STAYING + 5 * 1_000
    assert count("runs") == STAYING


def test_a_pass_without_work_reads_no_table_whose_statistics_are_outdated(database, analyze):
    """They were collected before the old rows were deleted."""
    at = clock.now() - timedelta(days=500)
    responses = "INSERT INTO saved_responses SELECT 'route', n, '', '{}', :at FROM generate_series(1, 30000) AS n"
    execute(responses, at=at)
    analyze("saved_responses")
    execute("DELETE FROM saved_responses")
    execute(responses, at=clock.now())
    CountingJob().count_pass()  # PostgreSQL notes the dead entries
    assert CountingJob().count_pass("saved_responses") < 10
    assert count("saved_responses") == 30_000
