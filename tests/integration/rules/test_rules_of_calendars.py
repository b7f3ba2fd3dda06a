"""Calendars together with followers and the chores of a beat."""

from datetime import timedelta

import pytest
from support.chains import after
from support.stack import parse

DAY = 24 * 3600


@pytest.fixture
def tomorrow(system):
    """Return a slot of tomorrow. One day earlier, it is an hour ahead."""
    system.call("PUT", "/calendars/office", json={"weekend": []})
    return (system.clock.now() + timedelta(days=1, hours=1)).replace(second=0, microsecond=0)


@pytest.fixture
def payroll(system, tomorrow):
    expression = f"{tomorrow.minute} {tomorrow.hour} {tomorrow.day} {tomorrow.month} *"
    schedule = {"type": "cron", "expression": expression, "calendar": "office", "on_closed": "previous"}
    return system.create(name="payroll", schedule=schedule)


def close(system, slot):
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": [str(slot.date())]})
    system.run_for(2)


def test_a_moved_run_and_its_follower_know_the_original_time(system, tomorrow, payroll):
    follower = system.create(schedule=after("payroll"))
    close(system, tomorrow)
    system.advance(3600)
    runs = [*system.ended(payroll), *system.ended(follower)]
    late = system.create(schedule=after("payroll"))
    system.post(f"/tasks/{late['id']}/backfill", since=system.clock.at(-DAY), until=system.clock.at(0))
    runs += system.ended(late)
    times = (f"{tomorrow - timedelta(days=1):%Y-%m-%dT%H:%M}", f"{tomorrow:%Y-%m-%dT%H:%M}")
    assert [(run["scheduled_for"][:16], run["planned_for"][:16]) for run in runs] == [times] * 3


def test_a_slot_that_a_calendar_edit_moves_earlier_runs_on_time(system, tomorrow, payroll):
    system.run_for(2)  # the beat writes the old slot to Redis
    close(system, tomorrow)
    slot = tomorrow - timedelta(days=1)
    system.advance((slot - system.clock.now()).total_seconds() - 2)
    [run] = system.ended(payroll)
    # with the old slot in Redis, the overdue sweep would fire it some seconds late
    assert (run["state"], parse(run["started_at"])) == ("succeeded", slot)


@pytest.mark.slow
@pytest.mark.parametrize("is_moved_first", [False, True])
def test_the_skip_of_a_follower_moves_with_the_slot(system, tomorrow, payroll, is_moved_first):
    follower = system.create(schedule=after("payroll"))
    if is_moved_first:
        close(system, tomorrow)
    system.post(f"/tasks/{follower['id']}/skip")
    close(system, tomorrow + timedelta(days=9 if is_moved_first else 0))
    system.advance(3600 + DAY * is_moved_first)
    assert [run["reason"] for run in system.ended(follower)] == ["by_user"]


def test_the_beat_completes_a_task_whose_closed_last_day_has_passed(system, tomorrow, payroll):
    schedule = payroll["schedule"] | {"on_closed": "skip"}
    task = system.create(schedule=schedule, ends_at=system.clock.at(9 * DAY))
    close(system, tomorrow)
    system.run_for(6)
    assert system.get(f"/tasks/{task['id']}")["state"] == "active"
    system.advance(DAY + 3600)
    system.run_until(lambda: system.get(f"/tasks/{task['id']}")["state"] == "completed")


def set_closed(system, *slots):
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": [str(slot.date()) for slot in slots]})
    system.run_for(2)


def yearly(payroll, slot):
    return payroll["schedule"] | {"expression": f"{slot.minute} {slot.hour} {slot.day} {slot.month} *"}


def skips_next_run(system, task):
    task = system.get(f"/tasks/{task['id']}")
    return [skip["slot"] for skip in task["skips"]] == [task["next_run_at"]]


def test_the_skip_of_a_slot_that_is_months_ahead_outlasts_edits(system, tomorrow, payroll):
    slot = tomorrow + timedelta(days=150)
    set_closed(system, slot)
    task = system.create(schedule=yearly(payroll, slot))
    system.post(f"/tasks/{task['id']}/skip")
    for closed in ([slot, tomorrow], [slot, slot - timedelta(days=1)], [], [slot]):
        set_closed(system, *closed)
        assert skips_next_run(system, task), closed


@pytest.mark.slow
@pytest.mark.parametrize("is_moved_first", [False, True])
def test_the_skip_of_a_follower_moves_with_a_slot_that_has_jitter(system, tomorrow, payroll, is_moved_first):
    system.patch(f"/tasks/{payroll['id']}", jitter=600)
    follower = system.create(schedule=after("payroll"))
    set_closed(system, *[tomorrow] * is_moved_first)
    system.post(f"/tasks/{follower['id']}/skip")
    set_closed(system, *[tomorrow] * (not is_moved_first))
    system.advance(4200 + DAY * is_moved_first)
    assert [run["reason"] for run in system.ended(follower)] == ["by_user"]


def test_a_skip_outlasts_changes_of_the_jitter(system, tomorrow, payroll):
    set_closed(system, tomorrow)
    system.post(f"/tasks/{payroll['id']}/skip")
    for jitter in (600, 0, 3600):
        system.patch(f"/tasks/{payroll['id']}", jitter=jitter)
        assert skips_next_run(system, payroll), jitter
    system.advance(3600)
    system.patch(f"/tasks/{payroll['id']}", jitter=0)  # its time has passed by now
    assert [run["reason"] for run in system.ended(payroll)] == ["by_user"]


def test_an_edit_finds_the_first_change_of_a_frequent_task_that_starts_next_year(system, tomorrow):
    schedule = {"type": "cron", "expression": "* * * * *", "calendar": "office"}
    task = system.create(schedule=schedule, starts_at=system.clock.at(400 * DAY))
    [affected] = system.call("PUT", "/calendars/office", json={"weekend": ["SAT", "SUN"]})["affected_tasks"]
    assert task["starts_at"][:16] <= affected["before"][:16] < system.clock.at(407 * DAY)


def test_an_edit_does_not_complete_a_paused_task(system, tomorrow, payroll):
    schedule = payroll["schedule"] | {"on_closed": "skip"}
    task = system.create(schedule=schedule, ends_at=system.clock.at(2 * DAY))
    system.post(f"/tasks/{task['id']}/pause")
    system.advance(3 * DAY)
    close(system, tomorrow)
    assert system.get(f"/tasks/{task['id']}")["state"] == "paused"
    assert system.post(f"/tasks/{task['id']}/resume")["state"] == "completed"
