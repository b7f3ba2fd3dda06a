"""`bench.history` writes its rows by SQL. They must be rows that Punctual could have written."""

from contextlib import ExitStack

import pytest
from support.callers import signed_in
from support.shards import Databases
from support.stores import DATABASE

from app.access import audit_log
from beat.routines.retention import RetentionJob
from bench import environment, history

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

TASKS = 2_000

OWN_COLUMNS = "'{id, bucket, name, created_at, updated_at, created_by, synced_version}'::text[]"

DEAD_ENTRIES = """
    SELECT count(*) FILTER (WHERE pg_relation_size(indexrelid) > 8192)
    FROM pg_index JOIN pg_inherits ON inhrelid = indexrelid WHERE inhparent = 'ix_runs_open_task'::regclass
"""


@pytest.fixture(scope="module")
def aged(template):
    with ExitStack() as stack:
        databases = Databases(stack, {f"{DATABASE}_aged": template})
        history.fill(TASKS)
        yield databases


def test_the_runs_have_ended_and_left_dead_index_entries_in_each_month(aged):
    [(runs, ended, months)] = aged.execute(0, "SELECT count(*), count(finished_at), count(DISTINCT tableoid) FROM runs")
    assert runs == ended == pytest.approx(3 * TASKS, rel=0.05)
    assert months >= 12
    assert aged.count(0, "runs_default") == 0
    assert aged.execute(0, DEAD_ENTRIES)[0][0] >= 11


def test_the_chain_of_the_audit_log_is_intact(aged, app):
    entries = signed_in(app).get("/api/v1/audit", query_string={"subject": "task", "limit": 200}).json["items"]
    sealed = sorted((entry for entry in entries if entry["position"]), key=lambda entry: entry["position"])
    assert len(sealed) > 100
    assert [audit_log.digest(entry) for entry in sealed] == [entry["hash"] for entry in sealed]
    assert [entry["previous"] for entry in sealed[1:]] == [entry["hash"] for entry in sealed[:-1]]


def test_a_reminder_has_the_columns_that_the_api_gives_it(aged, app):
    aged.execute(0, "INSERT INTO targets VALUES ('debug.echo', 'default', '(*args, **kwargs)', '', now())")
    client = signed_in(app)
    [task] = client.get("/api/v1/tasks?state=active&q=reminder&target=debug.echo&limit=1").json["items"]
    body = {name: task[name] for name in ("description", "labels", "target", "kwargs", "schedule")}
    created = client.post("/api/v1/tasks", json=body).json
    query = f"SELECT to_jsonb(tasks) - {OWN_COLUMNS} FROM tasks WHERE id = %s"
    [(filled,)], [(expected,)] = (aged.execute(0, query, [each["id"]]) for each in (task, created))
    assert filled == expected


def test_only_the_expired_reminders_are_due_for_retention(aged):
    tables = ("tasks", "runs", "rollups", "incidents", "task_versions", "audit", "saved_responses")
    before = [aged.count(0, table) for table in tables]
    completed = aged.count(0, "tasks WHERE state = 'completed'")
    RetentionJob().prune()
    assert [aged.count(0, table) for table in tables] == before
    assert completed - aged.count(0, "tasks WHERE state = 'completed'") == pytest.approx(TASKS // 10, abs=1)
    expired = "tasks WHERE state = 'completed' AND last_run_at < now() - interval '30 days'"
    assert aged.count(0, expired) == 0


def test_a_database_with_tasks_is_refused(aged):
    with pytest.raises(environment.ForeignData, match="Use a new, migrated one"):
        history.fill(TASKS)
