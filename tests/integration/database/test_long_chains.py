"""The work for a chain grows with its length, and not with the square of it."""

import cProfile
import pstats
from uuid import UUID

import pytest
from sqlalchemy import Engine, event, text
from support.chains import TASKS, after
from support.forecasting import NOON, copy_task, set_duration
from support.obstacles import target

from app import db, forecast
from app.models import Task
from workers.node import announcements
from workers.targets import upstream

LENGTH = 1000

LINK = text("""
    UPDATE tasks SET predecessor_id = earlier.id, schedule = tasks.schedule || jsonb_build_object('task', earlier.name)
    FROM (SELECT id, name, lead(id) OVER (ORDER BY length(name), name) AS next_id FROM tasks) AS earlier
    WHERE tasks.id = next_id
""")


@pytest.fixture
def chain(register, analyze):
    """Return the ids of a chain. The statistics describe its first two tasks."""
    register(name="a", schedule=NOON)
    second = register(name="step", schedule=after("a"))
    analyze("tasks")
    copy_task(second, LENGTH - 1)
    with db.transaction() as session:
        session.execute(LINK)
        return session.scalars(text("SELECT CAST(id AS text) FROM tasks ORDER BY length(name), name")).all()


def rows_of(plan):
    """Return the rows that all steps of a plan have handled."""
    removed = sum(number for name, number in plan.items() if name.startswith("Rows Removed"))
    return (plan["Actual Rows"] + removed) * plan["Actual Loops"] + sum(map(rows_of, plan.get("Plans", ())))


@pytest.mark.parametrize("has_fresh_statistics", [False, True])
def test_the_forecast_handles_each_task_of_a_chain_a_few_times(chain, analyze, has_fresh_statistics):
    def explain(_connection, cursor, statement, parameters, *_):
        if statement.split()[0] in {"SELECT", "WITH"}:
            [[[result]]] = cursor.connection.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}", parameters)
            rows.append(rows_of(result["Plan"]))

    rows = []
    for task_id in chain[:2]:
        set_duration({"id": task_id}, 30)
    if has_fresh_statistics:
        analyze("tasks")
    with db.transaction() as session:
        # as with a much longer chain, a recursive query cannot keep its hash table between steps
        session.execute(text("SET LOCAL work_mem = '64kB'; SET LOCAL hash_mem_multiplier = 1"))
        event.listen(Engine, "before_cursor_execute", explain)
        try:
            groups = forecast.read(session, db.now(session)).groups
        finally:
            event.remove(Engine, "before_cursor_execute", explain)
    assert sum(group.tasks for group in groups) == LENGTH
    assert {group.delay for group in groups} == {None, 30, 60}
    assert LENGTH < sum(rows) < 60 * LENGTH


def test_a_wait_for_many_tasks_of_a_chain_costs_little_more_than_a_wait_for_one(chain, client):
    def calls(task_ids):
        wait = {"target": "upstream.wait", "kwargs": {"tasks": task_ids}, "schedule": NOON}
        with cProfile.Profile() as profile:
            assert client.post(TASKS, json=wait).status_code == 201
        return pstats.Stats(profile).total_calls

    announcements.announce_targets([target("upstream.wait", upstream.wait, only_waits=True)])
    calls(chain[-1:])  # fills the caches
    assert calls(chain[-100:]) < 2 * calls(chain[-1:])


def test_the_page_of_a_downstream_task_reads_its_chain_once_and_loads_only_the_first_task(chain, browser):
    def note_task(task, _context):
        loaded.add(task.id)

    def note_rows(_connection, cursor, *_):
        rows.append(cursor.rowcount)

    loaded, rows = set(), []
    event.listen(Task, "load", note_task)
    event.listen(Engine, "after_cursor_execute", note_rows)
    try:
        assert "Skip next run" in browser.get(f"/tasks/{chain[-2]}").text
    finally:
        event.remove(Task, "load", note_task)
        event.remove(Engine, "after_cursor_execute", note_rows)
    assert loaded == {UUID(chain[0]), UUID(chain[-2])}
    assert sum(rows) < 1.5 * LENGTH
