"""The effect of a task on the forecast, without creating or changing it."""

from uuid import uuid4

import pytest
from sqlalchemy import func, select
from support.forecasting import add_worker_for_a_day, set_duration

from app import db
from app.dispatch import wakeup
from app.models import AuditEntry, Run, Task

TASKS = "/api/v1/tasks"
NOON = {"type": "cron", "expression": "0 12 * * *"}


def test_a_dry_run_shows_the_effect_of_a_new_task_and_creates_nothing(client, register, monkeypatch):
    add_worker_for_a_day(2, "default")
    sent = []
    monkeypatch.setattr(wakeup.WakeupSender, "send", lambda _, wakeup: sent.append(wakeup))
    for number in range(10):
        set_duration(register(name=f"noon-{number}", schedule=NOON), 1.8)
    sent.clear()
    before = stored_rows()
    answer = client.post(f"{TASKS}?dry_run=1", json={"name": "new", "target": "debug.echo", "schedule": NOON})
    assert answer.status_code == 200
    assert answer.json["task"]["name"] == "new"
    outlook = answer.json["forecast"]
    assert outlook["runs"] == 1
    assert outlook["before"]["late_minutes"] == outlook["after"]["late_minutes"] == 0
    assert outlook["after"]["max_wait_seconds"] > outlook["before"]["max_wait_seconds"]
    assert outlook["after"]["utilization"] > outlook["before"]["utilization"]
    assert stored_rows() == before
    assert sent == []
    assert client.post(TASKS, json={"name": "new", "target": "debug.echo", "schedule": NOON}).status_code == 201
    assert sent


def test_a_dry_run_names_the_minutes_that_a_change_makes_late(client, register):
    add_worker_for_a_day(2, "default")
    for number in range(11):
        set_duration(register(name=f"noon-{number}", schedule=NOON), 1.8)
    evening = register(name="evening", schedule=NOON | {"expression": "0 18 * * *"})
    set_duration(evening, 90.0)
    before = stored_rows()
    outlook = client.patch(f"{TASKS}/{evening['id']}?dry_run=1", json={"schedule": NOON}).json["forecast"]
    assert outlook["before"]["late_minutes"] == 0
    assert [minute[11:16] for minute in outlook["added"]] == ["12:00"]
    assert outlook["work_seconds"] == pytest.approx(90, abs=0.1)
    assert stored_rows() == before
    # A change that leaves the schedule as it is has no effect.
    same = client.patch(f"{TASKS}/{evening['id']}?dry_run=1", json={"description": "x"}).json["forecast"]
    assert same["before"] == same["after"]


def stored_rows():
    """Return everything that a dry run must not change."""
    with db.transaction() as session:
        counts = [session.scalar(select(func.count()).select_from(table)) for table in (Task, Run, AuditEntry)]
        return counts, session.execute(select(Task.id, Task.version, Task.schedule, Task.next_run_at)).all()


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"target": "debug.echo"}, 422),
        ({"target": "nobody.knows", "schedule": NOON}, 422),
        ({"target": "debug.echo", "schedule": {"type": "cron", "expression": "61 * * * *"}}, 422),
        ({"target": "debug.echo", "schedule": NOON, "name": "taken"}, 409),
    ],
)
def test_a_dry_run_rejects_the_same_tasks_as_a_real_request(client, register, body, status):
    register(name="taken")
    dry, real = (client.post(address, json=body) for address in (f"{TASKS}?dry_run=1", TASKS))
    assert (dry.status_code, dry.json["errors"]) == (status, real.json["errors"])
    assert real.status_code == status


def test_a_dry_run_rejects_the_same_changes_as_a_real_request(client, register):
    task = register()
    address = f"{TASKS}/{task['id']}?dry_run=1"
    assert client.patch(address, json={"priority": 3}, headers={"If-Match": '"9"'}).status_code == 412
    assert client.patch(address, json={"schedule": {}}).status_code == 422
    assert client.patch(f"{TASKS}/{uuid4()}?dry_run=1", json={"priority": 3}).status_code == 404


def test_the_command_line_shows_the_forecast_and_supports_dry_runs(punctual, ask, client, register):
    add_worker_for_a_day(1, "default")
    for number in range(20):
        set_duration(register(name=f"noon-{number}", schedule=NOON), 1.0)
    output = punctual("forecast").stdout
    assert "LATE FROM" in output
    assert "Every day at 12:00" in output
    assert "ENOUGH PROCESSES" in output
    assert ask("forecast", "--minutes", "1")["minutes"] == 1
    words = ("tasks", "create", "--target", "debug.echo", "--cron", "0 12 * * *", "--name", "tried", "--dry-run")
    assert "before.late_minutes" in punctual(*words).stdout
    assert ask("tasks", "change", "noon-1", "--set", "priority=1", "--dry-run")["forecast"]["added"] == []
    assert client.get(f"{TASKS}?q=tried").json["items"] == []
    assert client.get(f"{TASKS}?q=noon-1").json["items"][-1]["priority"] == 5
