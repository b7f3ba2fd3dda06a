"""After `punctual restore --hold`, nothing runs until the operator resumes it."""

from datetime import timedelta

import pytest
from support.app_entries import entry, sync
from support.chains import after
from support.shards import connect

from app import db, queries
from deploy.server.backups import overdue, restore

EVERY_MINUTE = {"type": "interval", "every": 60}


@pytest.fixture
def hold(system, database):
    """Treat the database as a backup that is restored after some seconds. Return the output of the command."""

    def hold(seconds=600):
        system.beat.stop()
        system.advance(seconds)
        with connect(database) as connection:
            for statement in restore.PREPARATION:
                connection.execute(statement)
            output = overdue.describe(overdue.find(connection)) + "\n" + overdue.hold(connection)
        system.beat.start()
        return output

    return hold


def end_maintenance(system):
    system.post("/tasks/bulk/resume", note=overdue.MAINTENANCE_NOTE)


def states(system, task):
    return [run["state"] for run in system.runs(task)]


def read(system, task):
    return system.get(f"/tasks/{task['id']}")


def in_seconds(seconds):
    return (db.run_in_transaction(db.now) + timedelta(seconds=seconds)).isoformat()


def test_overdue_one_time_tasks_stay_paused_after_the_maintenance(system, hold):
    once = system.create(name="once", schedule={"type": "once", "in": 60})
    rule = system.create(
        name="rule", schedule={"type": "rrule", "rule": "FREQ=DAILY;COUNT=1", "starts": in_seconds(60)}
    )
    timed = system.create(name="timed", schedule={"type": "once", "in": 60})
    system.post(f"/tasks/{timed['id']}/pause", until=in_seconds(90))
    later = system.create(name="later", schedule={"type": "once", "in": 630})
    recurring = system.create(name="recurring", schedule=EVERY_MINUTE)
    output = hold()
    assert "Overdue one-time tasks: 3\n" in output
    assert "Overdue recurring tasks: 1\n  recurring  (due since" in output
    assert "later" not in output
    system.run_for(5)
    assert system.runs_of_target("debug.echo") == []

    end_maintenance(system)
    system.advance(60)
    system.run_for(5)
    assert states(system, later) == ["succeeded"]
    assert states(system, recurring) == ["skipped", "succeeded"]
    for task in (once, rule, timed):
        assert (read(system, task)["state"], read(system, task)["note"]) == ("paused", overdue.ONE_TIME_NOTE)
        assert system.runs(task) == []
    system.post(f"/tasks/{once['id']}/resume")
    assert [run["state"] for run in system.ended(once)] == ["succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize("state", ["pending", "queued", "running", "retrying"])
def test_an_open_run_is_held_until_the_maintenance_ends(system, hold, database, state):
    task = system.create(name="open")
    system.tick()  # its message stays in the broker
    with connect(database) as connection:
        connection.execute(
            "UPDATE runs SET state = %s, retry_at = now(), lease_until = now() WHERE task_name = 'open'",
            [state],
        )
    assert "Tasks with open runs: 1\n  open  (" in hold()
    system.run_for(10)
    [run] = system.runs(task)
    assert (run["waits_for"], run["finished_at"], run["attempt"]) == ("resume", None, 1)
    assert system.get("/incidents")["items"] == []
    end_maintenance(system)
    assert [run["state"] for run in system.ended(task)] == ["succeeded"]
    assert read(system, task)["state"] == "completed"


@pytest.mark.slow
def test_a_held_run_that_is_lost_for_good_no_longer_waits(system, hold, database):
    task = system.create(name="open", retry={"max_lost": 0})
    system.tick()
    with connect(database) as connection:
        connection.execute(
            "UPDATE runs SET state = 'running', lease_until = now(), attempt_started_at = now()"
            " WHERE task_name = 'open'"
        )
    hold()
    [run] = system.ended(task)
    assert (run["state"], run["reason"], run["waits_for"]) == ("failed", "lost", None)


@pytest.mark.slow
def test_released_runs_keep_to_their_limit(system, hold):
    system.call("PUT", "/limits/slow", json={"per_second": 0.1})
    tasks = [system.create(limit="slow", overlap="allow") for _ in range(3)]
    system.tick()
    hold()
    system.run_for(3)
    assert [states(system, task) for task in tasks] == [["pending"]] * 3
    end_maintenance(system)
    system.run_for(5)
    assert sorted(states(system, task) for task in tasks) == [["pending"], ["pending"], ["succeeded"]]


@pytest.mark.slow
def test_completed_tasks_with_one_name_are_held_and_complete_again(system, hold):
    first = system.create(name="migrate")
    system.tick()
    second = system.create(name="migrate", schedule={"type": "interval", "every": 1}, max_runs=1)
    system.advance(1)
    system.tick()
    hold()
    system.run_for(3)
    assert [states(system, task) for task in (first, second)] == [["pending"], ["pending"]]
    end_maintenance(system)
    assert [run["state"] for run in system.ended(first, second)] == ["succeeded"] * 2
    assert [read(system, task)["state"] for task in (first, second)] == ["completed"] * 2


def test_a_follower_with_its_last_run_open_gets_no_further_one(system, hold):
    export = system.create(name="export", schedule=EVERY_MINUTE)
    load = system.create(schedule=after("export"), max_runs=1)
    system.post(f"/tasks/{export['id']}/run")
    system.tick()
    system.work()
    system.advance(1)
    system.tick()
    assert read(system, load)["state"] == "completed"
    hold()
    end_maintenance(system)
    system.ended(load)
    assert read(system, load)["state"] == "completed"


def test_no_pause_ends_by_itself_during_the_hold(system, hold):
    ended, planned = (system.create(name=name, schedule=EVERY_MINUTE) for name in ("ended", "planned"))
    system.post(f"/tasks/{ended['id']}/pause", until=in_seconds(30))
    system.post(f"/tasks/{planned['id']}/pause", until=in_seconds(602), note="migration")
    assert "Pauses that no longer end by themselves: 1\n  planned  (planned until" in hold()
    system.run_for(5)
    assert [read(system, task)["note"] for task in (ended, planned)] == [overdue.MAINTENANCE_NOTE, "migration"]
    assert system.runs_of_target("debug.echo") == []


def test_the_hold_is_not_attributed_to_an_earlier_pause(system, hold):
    task = system.create(schedule=EVERY_MINUTE)
    system.post(f"/tasks/{task['id']}/pause")
    system.post(f"/tasks/{task['id']}/resume")
    hold()
    [maintenance] = db.run_in_transaction(queries.maintenances)
    assert (maintenance.note, maintenance.health.paused_by) == (overdue.MAINTENANCE_NOTE, None)


def test_a_held_one_time_task_that_has_fired_can_be_changed_and_runs_once(system, hold):
    task = system.create(name="payment")
    system.tick()
    hold()
    system.patch(f"/tasks/{task['id']}", jitter=5)
    end_maintenance(system)
    system.run_for(10)
    assert states(system, task) == ["succeeded"]


def test_an_app_neither_ends_the_hold_nor_prolongs_it(system, hold):
    system.worker.is_silent = True
    sync(system.client, entry("report"), entry("once", {"type": "once", "at": in_seconds(0)}))
    sync(system.client, entry("report", None))
    report, once = (system.get(f"/tasks/by-name/{name}") for name in ("report", "once"))
    system.run_until(lambda: system.runs(once))
    hold()
    system.worker.is_silent = False

    sync(system.client, entry("report"), entry("once", None))
    system.run_for(5)
    assert read(system, report)["state"] == "paused"
    assert system.runs(once)[0]["waits_for"] == "resume"

    end_maintenance(system)
    assert [run["state"] for run in system.ended(once)] == ["succeeded"]
    assert (read(system, report)["state"], read(system, once)["state"]) == ("active", "completed")
