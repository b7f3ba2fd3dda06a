"""One shard goes back in time, while the others keep their references to it."""

from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import select
from support.chains import TASKS, after
from support.migrations import convert_old_rows
from support.shards import create_in, forget_connections

from app import db, shards
from app.across_shards import copies
from app.dispatch import firing, planning
from app.models import Task
from app.tasks.calendars import retiming
from deploy.server.backups import backup, restore
from deploy.server.commands.doctor import servers
from deploy.server.splitting import status

pytestmark = pytest.mark.real_clock

OFFICE = "/api/v1/calendars/office"
DAILY = {"type": "cron", "expression": "0 12 * * *", "calendar": "office"}


@pytest.fixture
def go_back(two, tmp_path):
    """Back up a shard, and return a function that restores it."""

    def go_back(shard):
        file = backup.make_backup(two.urls[shard], tmp_path)

        def run():
            forget_connections()
            two.wait_until_unused()
            return restore._restore_file(file, tmp_path / "data", force=True)

        return run

    return go_back


def days_from_today(*numbers):
    return [str(datetime.now(UTC).date() + timedelta(days=number)) for number in numbers]


def do_chores():
    with shards.on(1):
        copies.update_calendars()
    for shard in (0, 1):
        with shards.on(shard), db.transaction() as session:
            retiming.retime_batch(session, db.now(session))


@pytest.mark.slow
@pytest.mark.parametrize("was_copied", [False, True], ids=["at once", "after an earlier release has copied it"])
def test_tasks_of_other_shards_follow_a_restored_calendar(two, client, go_back, was_copied):
    client.put(OFFICE, json={"weekend": [], "closed": days_from_today(0)})
    tasks = [create_in(client, shard, schedule=DAILY) for shard in (0, 1)]
    restore_first = go_back(0)
    client.put(OFFICE, json={"weekend": [], "closed": days_from_today(0, 1, 2)})
    do_chores()
    assert client.get(f"{TASKS}/{tasks[1]['id']}").json["next_run_at"] > tasks[1]["next_run_at"]
    restore_first()
    if was_copied:
        with shards.on(1):
            copies._update_calendar("office")
        convert_old_rows(two.urls[1])
    do_chores()
    for shard, task in enumerate(tasks):
        assert client.get(f"{TASKS}/{task['id']}").json["next_run_at"] == task["next_run_at"]
        with shards.on(shard), db.transaction() as session:
            due = session.execute(select(*firing.COLUMNS).where(Task.id == task["id"])).one()
            [plan] = planning.plan_all([due], due.next_run_at).ready
        assert [each.slot for each in plan.due] == [due.next_run_at]
    assert client.get(OFFICE).json["closed"] == days_from_today(0)
    with shards.on(1):
        assert copies.update_calendars() == 0


def reported(two):
    """Return the broken references, which `shards status` and `doctor` must both name."""
    by_status = [line for line in status.read(two.addresses)[1] if " has no " not in line]
    findings = servers.databases()
    by_doctor = [f"{each.text}. {each.remedy[:-1]}" for each in findings if each.subject == "shards" and each.remedy]
    assert by_status == by_doctor
    return [line.partition(". ")[0] for line in by_status]


@pytest.mark.slow
def test_references_to_things_that_the_first_shard_has_lost_are_named_until_they_are_fixed(two, client, go_back):
    client.put("/api/v1/limits/deleted", json={"concurrency": 1})
    create_in(client, 1, limit="deleted")
    client.delete("/api/v1/limits/deleted")  # on purpose, so it is no problem
    restore_first = go_back(0)
    client.put(OFFICE, json={})
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    create_in(client, 0, name="export")
    follower = create_in(client, 1, name="load")
    client.patch(f"{TASKS}/{follower['id']}", json={"schedule": after("export")})
    create_in(client, 1, name="payroll", schedule=DAILY, limit="crm")
    assert reported(two) == []
    message = restore_first()
    expected = [
        "The task 'export' no longer exists, so its downstream tasks never run: 'load'",
        "Shard 0 lacks the calendar 'office', which these tasks use: 'payroll'",
        "Shard 0 lacks the limit 'crm', so nothing limits these tasks: 'payroll'",
    ]
    assert reported(two) == expected
    assert [line for line in expected if line not in message] == []
    client.put(OFFICE, json={})
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    client.delete(f"{TASKS}/{follower['id']}")
    assert reported(two) == []


@pytest.mark.slow
def test_restored_followers_with_a_deleted_predecessor_or_in_a_circle_are_named(two, client, go_back):
    gone, first = (create_in(client, 0, name=name) for name in ("gone", "first"))
    orphan, second = (create_in(client, 1, name=name) for name in ("orphan", "second"))
    client.patch(f"{TASKS}/{orphan['id']}", json={"schedule": after("gone")})
    client.patch(f"{TASKS}/{second['id']}", json={"schedule": after("first")})
    restore_second = go_back(1)
    for task in (orphan, gone):
        client.delete(f"{TASKS}/{task['id']}")
    client.patch(f"{TASKS}/{second['id']}", json={"schedule": {"type": "interval", "every": 60}})
    client.patch(f"{TASKS}/{first['id']}", json={"schedule": after("second")})
    restore_second()
    assert reported(two) == [
        "The task 'gone' no longer exists, so its downstream tasks never run: 'orphan'",
        "These tasks follow each other in a circle, so they never run: 'first', 'second'",
    ]
