"""A bulk action needs as many statements for many tasks as for a few, and changes them as single actions would."""

from contextlib import contextmanager
from datetime import timedelta

import pytest
from sqlalchemy import Engine, event, func, select
from support.chains import after

from app import clock, db
from app.access import audit_log
from app.models import Run, Task
from app.tasks.actions import bulk

TASKS = "/api/v1/tasks"


@contextmanager
def counting():
    """Yield the list of statements. One with several sets of parameters is sent once for each."""
    statements = []

    def note(_connection, _cursor, statement, parameters, _context, is_many):
        statements.extend([statement] * (len(parameters) if is_many else 1))

    event.listen(Engine, "before_cursor_execute", note)
    try:
        yield statements
    finally:
        event.remove(Engine, "before_cursor_execute", note)


def create_team(client, team, size):
    """Create tasks of each kind that a resume treats in its own way."""
    items = []
    for number in range(size):
        schedules = {
            "later": {"type": "interval", "every": 86400 + number, "anchor": "2090-01-01T00:00:00Z"},
            "missed": {"type": "interval", "every": 60 + number},
            "once": {"type": "once", "in": 60 + number},
            "rests": {"type": "interval", "every": 60 + number, "from_end": True},
            "manual": {"type": "manual"},
            "follows": after(f"{team}-missed-{number}"),
        }
        for kind, schedule in schedules.items():
            items.append({"name": f"{team}-{kind}-{number}", "schedule": schedule})
    common = {"target": "debug.echo", "labels": {"team": team}}
    assert client.post(f"{TASKS}/bulk", json={"items": [common | item for item in items]}).status_code == 201
    return len(items)


def count_statements(client, still_clock, team, size):
    tasks = create_team(client, team, size)
    of_team = {"label": [f"team:{team}"]}
    counts = {}
    for path, body, expected in [
        ("tasks/bulk/pause", of_team, {"tasks": tasks}),
        ("tasks/bulk/resume", of_team, {"tasks": tasks}),
        ("runs/bulk/cancel", {"state": "pending"}, {"runs": size}),
        ("tasks/bulk/delete", of_team, {"tasks": tasks}),
    ]:
        with counting() as statements:
            assert client.post(f"/api/v1/{path}", json=body).json.items() >= expected.items()
        counts[path] = len(statements)
        still_clock.advance(600)
    with counting() as statements, db.transaction() as session:
        assert audit_log.seal(session) > tasks
    return counts | {"seal": len(statements)}


def test_the_statements_of_bulk_actions_do_not_grow_with_the_tasks(client, still_clock):
    count_statements(client, still_clock, "first", 2)  # fills the caches
    few, many = count_statements(client, still_clock, "few", 2), count_statements(client, still_clock, "many", 12)
    assert {action: count for action, count in many.items() if count > few[action] + 2} == {}


def test_a_bulk_resume_stores_the_slots_of_each_task(client, still_clock):
    create_team(client, "a", 3)
    client.post(f"{TASKS}/bulk/pause", json={"state": "active", "note": "upgrade"})
    still_clock.advance(600)
    client.post(f"{TASKS}/bulk/resume", json={"note": "upgrade"})
    with db.transaction() as session:
        tasks = {task.name: task for task in session.scalars(select(Task))}
        runs = {run.task_name: run for run in session.scalars(select(Run))}
    for number in range(3):
        missed, once = tasks[f"a-missed-{number}"], tasks[f"a-once-{number}"]
        assert missed.next_run_at - runs[missed.name].scheduled_for == timedelta(seconds=60 + number)
        assert (missed.state, missed.note, missed.version, runs[missed.name].state) == ("active", None, 3, "skipped")
        assert (once.state, once.run_count, runs[once.name].state) == ("completed", 1, "pending")
        assert runs[once.name].due_at == once.resumed_at
        assert abs(tasks[f"a-rests-{number}"].next_run_at - clock.now()) < timedelta(seconds=2)
    assert len(runs) == 6


def test_rows_that_were_written_together_return_to_their_values_after_a_rollback(client):
    create_team(client, "a", 1)
    with db.transaction() as session:
        tasks = session.scalars(select(Task)).all()
        with db.rolled_back(session):
            bulk.pause(session, db.now(session), {}, "upgrade")
            assert session.scalar(select(func.count()).where(Task.state == "paused")) == len(tasks)
        assert {task.state for task in tasks} == {"active"}


@pytest.mark.parametrize("values", [{"labels": {"team": "b"}, "priority": 2}, {"priority": Task.priority - 3}])
def test_changes_that_fit_no_array_are_still_written(client, values):
    create_team(client, "a", 1)
    with db.transaction() as session:
        for task in session.scalars(select(Task)):
            for name, value in values.items():
                setattr(task, name, value)
    assert {task["priority"] for task in client.get(TASKS).json["items"]} == {2}
