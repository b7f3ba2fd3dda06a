"""A run can continue from the last success of its task. The guide's recipes are executed as they stand."""

import dataclasses
import json
import re
import sys
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit
from uuid import UUID

import pytest
from sqlalchemy import Engine, event, text
from support import receivers
from support.buffers import buffers_read
from support.system import API
from support.waits import DAY, MANUAL, act, at, cron, retry, states

import punctual
from app import db, errors
from app.broker.celery_app import celery_app
from app.runs import last_successes, retention
from punctual import declarations

thorough, slow = pytest.mark.thorough, pytest.mark.slow

GUIDE = Path(__file__).parents[3] / "docs/guides/incremental.md"
NOTHING = "nothing_to_do"


@pytest.fixture
def system_settings():
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on", "PUNCTUAL_RETENTION_DAYS": "3"}


@pytest.fixture
def target():
    """A decorator for the functions of this test."""
    before = set(celery_app.tasks)
    yield partial(celery_app.task, shared=False, lazy=False)
    for name in set(celery_app.tasks) - before:
        celery_app.tasks.pop(name)


@pytest.fixture
def recipe(system, target, monkeypatch):
    """Execute a code block of the guide, and create its tasks."""

    def create(number):
        monkeypatch.setattr("celery.shared_task", target)
        monkeypatch.setattr(declarations, "declared", [])
        exec(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[number], {"__name__": "tasks"})
        system.add_worker(targets=[each.target for each in declarations.declared])
        return [system.create(**each.task()) for each in declarations.declared]

    return create


@pytest.fixture
def reader(system, target):
    """A daily task that records the last success that it reads, and returns its day."""
    seen = []

    @target(name="last.reader")
    def read(mode="usual"):
        run = punctual.current_run()
        seen.append(run.last_success)
        assert mode != "broken"
        return run.planned_for.day

    system.add_worker(targets=[read])
    return system.create(name="reader", target="last.reader", schedule=cron("0 2 * * *", "Asia/Tokyo")), seen


def test_the_export_loses_and_doubles_no_row_through_failed_days_a_backfill_and_an_old_retry(
    system, recipe, monkeypatch
):
    rows = [system.clock.start + timedelta(hours=hour) for hour in range(-24, 24 * 8, 5)]
    exported, outage = [], []

    def export_orders(since, until):
        assert not outage
        exported.extend(row for row in rows if (since is None or since < row) and row <= until)

    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(export_orders=export_orders))
    system.call("PUT", "/limits/export", json={"concurrency": 1})
    [task] = recipe(0)
    at(system, 1, 3)
    outage.append(True)
    at(system, 2, 3)
    at(system, 3, 3)
    outage.clear()
    at(system, 4, 3)
    act(system, task, "pause")
    at(system, 6, 3)
    act(system, task, "resume")
    assert act(system, task, "backfill", since=system.clock.at(-2.5 * DAY), until=system.clock.at(0))["runs"] == 2
    retry(system, system.runs(task)[1])
    at(system, 7, 3)
    assert states(system, task) == ["succeeded", NOTHING, "failed", *["succeeded"] * 4]
    assert exported == [row for row in rows if row <= datetime.fromisoformat(system.runs(task)[-1]["planned_for"])]


def test_the_poll_starts_its_downstream_task_only_for_new_files(system, recipe, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("inbox").mkdir()
    poll, load = recipe(1)
    for names in (["a.csv", "b.csv"], ["c.csv"]):
        system.run_for(21)
        for name in names:
            Path("inbox", name).touch()
    system.run_for(21)
    assert states(system, poll).count(NOTHING) >= 4
    assert states(system, load) == ["succeeded"] * 2
    assert re.findall(r"loading (\S+)", capsys.readouterr().out) == ["a.csv", "b.csv", "c.csv"]


@thorough
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])
def test_the_last_success_has_the_values_of_its_run(system, reader):
    task, seen = reader
    for day in (0, 1):
        at(system, day, 17)
    run = system.runs(task)[0]
    times = {name: datetime.fromisoformat(run[name]) for name in ("planned_for", "started_at")}
    assert seen == [None, punctual.LastSuccess(id=run["id"], result=run["result"], **times)]
    assert str(seen[1].planned_for.tzinfo) == "Asia/Tokyo"


@thorough
@pytest.mark.parametrize("is_tracked", [True, False])
def test_a_run_with_its_own_arguments_counts_only_if_it_repairs_a_scheduled_one(system, reader, is_tracked):
    task, seen = reader
    system.patch(f"/tasks/{task['id']}", kwargs={"mode": "broken"})
    at(system, 0, 17)
    [failed] = system.runs(task)
    repair = retry(system, failed, kwargs={"mode": "fixed"})
    trial = act(system, task, "run", kwargs={"mode": "trial"})
    system.run_for(2)
    retry(system, trial, kwargs={"mode": "second trial"})
    if not is_tracked:
        with db.transaction() as session:
            session.execute(text("DELETE FROM last_successes"))
    at(system, 1, 17)
    assert (seen[-1].id, seen[-1].planned_for) == (repair["id"], datetime.fromisoformat(failed["planned_for"]))


@thorough
def test_a_run_waits_for_the_database_to_read_its_last_success(system, reader):
    task, seen = reader
    outage = [errors.Unavailable()]

    def refuse(_connection, _cursor, statement, *_):
        if "last_successes" in statement and outage:
            raise outage.pop()

    event.listen(Engine, "before_cursor_execute", refuse)
    try:
        at(system, 0, 17, seconds=1)
    finally:
        event.remove(Engine, "before_cursor_execute", refuse)
    assert (states(system, task), seen, outage) == (["succeeded"], [None], [])


@thorough
def test_retention_keeps_the_last_success_until_it_removes_the_task(system, reader):
    task, seen = reader
    at(system, 0, 17)
    [run] = system.runs(task)
    age_runs = text("UPDATE runs SET scheduled_for = scheduled_for - interval '9 d', finished_at = '2000-01-01'")
    with db.transaction() as session:
        session.execute(age_runs)
        assert retention.delete_expired_runs(session, db.now(session))
    assert not system.runs(task)
    at(system, 1, 17)
    assert (seen[-1].id, seen[-1].result) == (run["id"], run["result"])
    system.call("DELETE", f"/tasks/{task['id']}")
    with db.transaction() as session:
        session.execute(text("DELETE FROM runs; UPDATE tasks SET updated_at = '2000-01-01' WHERE state = 'deleted'"))
        assert retention.delete_task_rows(session, db.now(session))
        assert session.scalar(text("SELECT count(*) FROM last_successes")) == 0


@thorough
def test_a_complete_export_carries_the_last_success(system, reader):
    task, seen = reader
    at(system, 0, 17)
    lines = [json.loads(line) for line in system.client.get(f"{API}/tasks/export?complete=true").text.splitlines()]
    [run] = system.runs(task)
    system.call("DELETE", f"/tasks/{task['id']}")
    system.post("/tasks/import", items=[line for line in lines if line.get("name") == "reader"])
    at(system, 1, 17)
    assert (seen[-1].id, seen[-1].result) == (run["id"], run["result"])


def test_placeholders_begin_at_the_creation_and_leave_an_old_run_nothing_to_do(system):
    with receivers.sink() as sink:
        url = f"{sink.url}/?since={{{{last_success.planned_for}}}}&day={{{{last_success.planned_for+1d:%d}}}}"
        kwargs = {"url": url + "&status={{last_success.result.status}}", "method": "POST", "body": "-"}
        task = system.create(target="http.request", kwargs=kwargs, schedule=cron("0 2 * * *"))
        for day in (1, 2):
            at(system, day, 2)
        first, _ = system.runs(task)
        act(system, task, "backfill", since=system.clock.at(-2.5 * DAY), until=system.clock.at(0))
        system.ended(task)
    queries = [parse_qs(urlsplit(path).query, keep_blank_values=True) for path, _, _ in sink.posts]
    since = [datetime.fromisoformat(time) for time in (task["created_at"], first["planned_for"])]
    assert [datetime.fromisoformat(query["since"][0]) for query in queries] == since
    assert [int(query["day"][0]) for query in queries] == [(time + timedelta(days=1)).day for time in since]
    assert [query["status"] for query in queries] == [[""], [str(first["result"]["status"])]]
    assert states(system, task) == [NOTHING, "succeeded", "succeeded"]


@thorough
def test_a_backfill_before_the_start_of_its_task_sends_no_reversed_window(system):
    with receivers.sink() as sink:
        kwargs = {"url": sink.url, "method": "POST", "body": "{{last_success.planned_for}}"}
        task = system.create(target="http.request", kwargs=kwargs, schedule=cron("0 2 * * *"))
        act(system, task, "backfill", since=system.clock.at(-DAY), until=system.clock.at(0))
        [run] = system.ended(task)
        assert ("Set starts_at" in run["error"]["message"], sink.posts) == (True, [])
        start = system.patch(f"/tasks/{task['id']}", starts_at=system.clock.at(-9 * DAY))["starts_at"]
        retry(system, run, seconds=2)
    assert [datetime.fromisoformat(body.decode()) for _, _, body in sink.posts] == [datetime.fromisoformat(start)]


@thorough
def test_a_cut_result_fails_the_run_that_reads_it(system):
    with receivers.sink() as sink:
        kwargs = {"url": sink.url, "method": "POST", "body": "{{last_success.result.body}}"}
        task = system.create(target="http.request", kwargs=kwargs, schedule=cron("0 2 * * *"))
        at(system, 1, 2)
        with db.transaction() as session:
            session.execute(text("""UPDATE last_successes SET result = result || '{"body_truncated": true}'"""))
        at(system, 2, 2)
    assert "write {{last_success.result.body:excerpt}}" in system.runs(task)[1]["error"]["message"]


@thorough
def test_runs_that_do_not_read_the_last_success_cause_no_statement_for_it(system, target):
    @target(name="last.whole")
    def whole():
        return dataclasses.asdict(punctual.current_run())

    statements = []

    def note(_connection, _cursor, statement, *_):
        statements.append(statement)

    system.add_worker(targets=[whole])
    event.listen(Engine, "before_cursor_execute", note)
    try:
        with receivers.sink() as sink:
            request = {"target": "http.request", "kwargs": {"url": f"{sink.url}/{{{{task}}}}", "method": "POST"}}
            tasks = [system.create(target="last.whole"), system.create(**request)]
            assert [run["state"] for task in tasks for run in system.ended(task)] == ["succeeded"] * 2
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert statements
    assert not [statement for statement in statements if "last_successes" in statement]


@thorough
def test_skips_do_not_slow_the_search_for_the_last_success(system, target):
    @target(name="last.poll")
    def poll(is_idle=False):
        if is_idle:
            raise punctual.Skip

    system.add_worker(targets=[poll])
    task = system.create(target="last.poll", schedule=MANUAL)
    success = act(system, task, "run")
    system.run_for(2)
    for _ in range(3):
        act(system, task, "run", kwargs={"is_idle": True})
        system.run_for(1)
    with db.transaction() as session:
        before = buffers_read(session, "runs")
        found = last_successes.export(session, [UUID(task["id"])])
        assert buffers_read(session, "runs") == before
    assert found[UUID(task["id"])]["id"] == success["id"]
