"""A pause that ends during a maintenance joins it."""

from datetime import timedelta

import pytest

EVERY_10 = {"type": "interval", "every": 10}


def pause_for(system, task, seconds):
    system.post(f"/tasks/{task['id']}/pause", until=(system.clock.now() + timedelta(seconds=seconds)).isoformat())


def show(system, task):
    return system.get(f"/tasks/{task['id']}")


def executed(system, task):
    return [run for run in system.runs(task) if run["state"] != "skipped"]


@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize("schedule", [EVERY_10, {"type": "once", "in": 5}], ids=["recurring", "one-time"])
def test_a_task_whose_pause_ends_joins_the_maintenance(system, schedule):
    system.create(0, schedule=EVERY_10)
    task = system.create(1, schedule=schedule)
    pause_for(system, task, 12)
    system.post("/tasks/bulk/pause", state="active", note="upgrade")
    system.patch(f"/tasks/{task['id']}", description="edited meanwhile")
    system.run_for(33, step=3)
    assert (show(system, task)["note"], executed(system, task)) == ("upgrade", [])
    assert system.post("/tasks/bulk/resume", note="upgrade")["tasks"] == 2
    system.run_for(9, step=3)
    assert len(executed(system, task)) == 1


@pytest.mark.thorough
@pytest.mark.parametrize("case", ["began earlier", "has ended", "covers other tasks"])
def test_a_maintenance_holds_no_pause_that_it_does_not_cover(system, make_caller, case):
    system.create(schedule=EVERY_10, labels={"team": "acme"})
    if case == "began earlier":
        system.post("/tasks/bulk/pause", state="active", note="upgrade")
    task = system.create(schedule=EVERY_10)
    pause_for(system, task, 6)
    if case == "has ended":
        system.post("/tasks/bulk/pause", state="active", note="upgrade")
        system.post("/tasks/bulk/resume", note="upgrade")
    if case == "covers other tasks":
        tenant = make_caller("operator", labels={"team": "acme"})
        assert tenant.post("/tasks/bulk/pause", json={"state": "active", "note": "upgrade"}).json["tasks"] == 1
    system.run_for(9, step=3)
    assert show(system, task)["state"] == "active"


@pytest.mark.thorough
@pytest.mark.parametrize("case", ["its pause is extended", "all tasks are paused again"])
def test_a_task_joins_the_maintenance_after_a_further_pause(system, case):
    system.create(schedule=EVERY_10)
    task = system.create(schedule=EVERY_10)
    pause_for(system, task, 6)
    system.post("/tasks/bulk/pause", state="active", note="upgrade")
    if case == "its pause is extended":
        pause_for(system, task, 9)
    else:
        assert system.post("/tasks/bulk/pause", state="active", note="new disks")["tasks"] == 0
    system.run_for(24, step=3)
    assert (show(system, task)["note"], executed(system, task)) == ("upgrade", [])
