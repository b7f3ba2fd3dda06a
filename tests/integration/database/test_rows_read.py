"""First pages, counts and estimates read a small part of large tables."""

from functools import partial
from uuid import uuid4

import pytest
from sqlalchemy import select, text

from app import db, queries
from app.access.actors import Actor
from app.enums import Health, IncidentKind, Role, TaskState, Trigger, Via
from app.forecast import batches
from app.messages import CANARY
from app.models import Task
from app.monitoring import incidents, recovery
from app.monitoring.statistics import durations
from app.queries import task_counts
from app.queries.matching import task_terms
from app.runs import transitions
from app.tasks import lifecycle
from app.tasks.actions import bulk
from app.tasks.import_export import definitions
from app.tasks.system import canary

TASKS = 10_000
"""ANALYZE reads all rows of so small a table, so plans do not depend on a sample."""

COLUMNS = {
    "id": "CAST(md5(CAST(n AS text)) AS uuid)",
    "name": "'job-' || 10000 + n",
    "labels": "jsonb_build_object('user', CAST(n / 10 AS text), 'app', 'shop')",
    "state": "CASE WHEN n < 3000 THEN 'deleted' WHEN n < 7000 THEN 'completed' ELSE 'active' END",
    "created_at": "created_at + n * interval '1 s'",
}

DURATIONS = """
    INSERT INTO durations (task_id, target, seconds, runs, newest, computed_at)
    SELECT id, target, 0.1, 1, now(), now() FROM tasks
"""

HISTORY = f"""
    INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at,
                      finished_at)
    SELECT id, id, created_at, name, target, queue, 'schedule', 0, 'succeeded', 1, now(), now() FROM tasks;
    {DURATIONS};
    SELECT gin_clean_pending_list('ix_task_terms_terms');
    ANALYZE tasks, task_terms, runs, durations, incidents
"""

ROWS_READ = text("SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_user_tables")

tasks = partial(queries.tasks, limit=10, after=None)

STEPS = {
    "rare label": partial(tasks, label=[("user", "400")]),
    "frequent label": partial(tasks, label=[("app", "shop")]),
    "unused target": partial(tasks, target="debug.fail"),
    "part of a name": partial(tasks, q="b-14321"),
    "rare word": partial(tasks, search="14321 shop"),
    "frequent word": partial(tasks, search="shop", order="name"),
    "note": partial(tasks, note="migration"),
    "completed": partial(tasks, state=TaskState.COMPLETED),
    "healthy": partial(tasks, health=Health.HEALTHY),
    "unfinished": partial(tasks, hide_finished=True, order="name"),
    "last finished": partial(queries.last_finished, limit=3),
    "maintenance": queries.maintenances,
    "counts": queries.bounded_health_counts,
    "counts of a label": partial(queries.bounded_health_counts, label=[("app", "shop")]),
    "bulk pause": lambda session: bulk.pause(session, db.now(session), {"label": [("user", "none")]}, None),
    "import": lambda session: definitions.import_tasks(session, db.now(session), [], owner="shop"),
    "means": lambda session: session.execute(select(durations.TARGET_MEANS)),
    "slow tasks": lambda session: durations.slow_tasks(session, db.now(session)),
}
RESTRICTED_STEPS = {
    "tasks of a key": tasks,
    "runs of a key": partial(queries.runs, limit=10, after=None),
    "last finished of a key": partial(queries.last_finished, limit=3),
    "counts of a key": queries.bounded_health_counts,
}


def rows_read(session, step):
    before = session.scalar(ROWS_READ)
    step(session)
    return session.scalar(ROWS_READ) - before


def fill_tables(session, fields):
    names = [column.name for column in Task.__table__.columns]
    columns = ", ".join(f'"{name}"' for name in names)
    values = ", ".join(COLUMNS.get(name, f'"{name}"') for name in names)
    session.execute(text("TRUNCATE tasks, task_terms, runs, durations, incidents"))  # dead rows change plans
    lifecycle.create(session, db.now(session), fields())
    session.execute(text(f"INSERT INTO tasks ({columns}) SELECT {values} FROM tasks, generate_series(1, {TASKS}) n"))
    session.execute(text(HISTORY))


def test_no_query_reads_a_quarter_of_the_tasks(database, fields, monkeypatch):
    monkeypatch.setattr(task_terms, "MAX_CANDIDATES", 100)
    monkeypatch.setattr(task_counts, "MAX_COUNTED", 100)
    monkeypatch.setattr(task_counts, "MAX_CHECKED", 100)
    with db.transaction() as session:
        fill_tables(session, fields)
        rows = {name: rows_read(session, step) for name, step in STEPS.items()}
        session.info["actor"] = Actor(id="a", name="a", role=Role.VIEWER, via=Via.API, labels={"user": "400"})
        rows |= {name: rows_read(session, step) for name, step in RESTRICTED_STEPS.items()}
        session.rollback()
    assert rows["frequent label"] > 0
    assert {name: number for name, number in rows.items() if number > TASKS / 4} == {}


def test_deleting_the_canary_of_an_unused_queue_reads_few_rows(database, fields):
    """Its chore has generic plans, which use a partial index only if the condition is literal."""
    with db.lookups() as session:
        fill_tables(session, fields)
        canary._register(session, db.now(session), CANARY, "unused")
        later = db.now(session) + 2 * canary.DELETE_AFTER
        rows = rows_read(session, partial(canary.sync, now=later))
        assert canary.statuses(session, later) == []
        session.rollback()
    assert rows < TASKS / 100


def test_the_search_for_recovered_tasks_is_not_planned_in_each_turn(database):
    """Its plan has a scan for each month in each subquery."""
    reuses = text("SELECT sum(generic_plans) FROM pg_prepared_statements WHERE statement ~ 'late_queues AS M'")
    with db.transaction() as session:
        for _ in range(10):
            recovery.close(session)
        assert session.scalar(reuses) > 0


def test_closing_a_sudden_wave_of_incidents_reads_each_only_a_few_times(database, fields):
    """During a late burst, the statistics still describe a table without open incidents."""
    with db.transaction() as session:
        session.execute(text("TRUNCATE incidents"))
        for _ in range(2):
            created = lifecycle.create_many(session, db.now(session), [fields() for _ in range(recovery.BATCH)])
            incidents.report(session, IncidentKind.PAUSED, [incidents.Problem(task_id=task.id) for task in created])
            rows = rows_read(session, recovery.close)
            session.execute(text("ANALYZE incidents"))
        assert session.scalar(text("SELECT count(closed_at) FROM incidents")) == 2 * recovery.BATCH
        session.rollback()
    assert rows < 20 * recovery.BATCH


def test_the_check_of_open_incidents_reads_no_closed_ones(database, fields):
    """After a wave, the statistics still describe a table of open incidents."""
    with db.transaction() as session:
        session.execute(text("TRUNCATE incidents"))
        created = lifecycle.create_many(session, db.now(session), [fields() for _ in range(500)])
        incidents.report(session, IncidentKind.FAILED, [incidents.Problem(task_id=task.id) for task in created])
        session.execute(text("ANALYZE incidents"))
        session.execute(text("UPDATE incidents SET closed_at = now(), resolution = 'dismissed'"))
        rows = rows_read(session, recovery.close)
        session.rollback()
    assert rows < 100


@pytest.mark.parametrize("analyzed", ["never", "when empty", "when full"])
def test_the_forecast_reads_each_task_of_a_burst_only_a_few_times(analyze, fields, analyzed):
    count = 2_000
    if analyzed == "when empty":
        analyze("tasks, durations, targets")
    with db.transaction() as session:
        lifecycle.create_many(session, db.now(session), [fields() for _ in range(count)])
        session.execute(text(f"{DURATIONS} LIMIT 30"))
    if analyzed == "when full":
        analyze("tasks, durations, targets")
    with db.transaction() as session:
        rows = rows_read(session, partial(batches.read_first, start=db.now(session), minutes=60))
    assert count <= rows < 10 * count


DAILY_RUNS = """
    INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at,
                      finished_at)
    SELECT gen_random_uuid(), id, now() - n * interval '1 min' - random() * interval '1 min', name, target, queue,
        'schedule', 0, 'succeeded', 1, now(), now()
    FROM tasks, generate_series(1, :count) AS n
"""


def test_the_health_of_a_page_reads_only_its_runs_when_many_tasks_have_just_failed(database, fields):
    """The statistics promise no open incident, and one run for each slot."""
    with db.transaction() as session:
        session.execute(text("TRUNCATE tasks, task_terms, runs, incidents"))
        now = db.now(session)
        lifecycle.create_many(session, now, [fields() for _ in range(300)])
        session.execute(text(DAILY_RUNS), {"count": 30})
        session.execute(text("ANALYZE tasks, runs, incidents"))
        failed = lifecycle.create_many(session, now, [fields() for _ in range(500)])
        runs = [transitions.NewRun(id=uuid4(), task=task, slot=now, trigger=Trigger.SCHEDULE) for task in failed]
        transitions.record(session, now, runs)
        problems = [incidents.Problem(task_id=run.task.id, run_id=run.id, slot=now) for run in runs]
        incidents.report(session, IncidentKind.FAILED, problems)
        shown = [task.id for task in failed[:50]]
        rows = rows_read(session, partial(queries.health, task_ids=shown))
        assert {each.run_id for each in queries.health(session, shown).values()} == {run.id for run in runs[:50]}
        session.rollback()
    assert rows < 5 * len(failed)


def test_a_search_for_runs_reads_only_those_of_the_matching_tasks(database, fields):
    searches = [{"q": "JOB-17."}, {"q": "nosuch"}, {"q": "7."}, {"q": "nightly"}, {"target": "debug.fail"}]
    with db.transaction() as session:
        session.execute(text("TRUNCATE tasks, task_terms, runs"))
        items = [fields(name=f"job-{number}.", description="nightly") for number in range(200)]
        lifecycle.create_many(session, db.now(session), items)
        session.execute(text(DAILY_RUNS), {"count": 100})
        session.execute(text("ANALYZE tasks, task_terms, runs"))
        for search in searches:
            assert rows_read(session, partial(queries.runs, limit=10, after=None, **search)) < 2_000, search
        assert rows_read(session, partial(queries.count_runs, maximum=1_000, q="job-17.")) < 2_000
        assert queries.count_runs(session, 1_000, q="job-17.") == 100
        assert len(queries.runs(session, limit=10, after=None, q="7.").items) == 10
        session.rollback()
