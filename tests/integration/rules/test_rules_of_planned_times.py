"""`planned_for` never includes jitter."""

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from support.chains import after
from support.stack import parse

from app import schedules

DAY = timedelta(days=1)


@pytest.fixture
def soon(system):
    return (system.clock.now() + timedelta(minutes=2)).replace(second=0, microsecond=0)


@pytest.fixture
def nightly(system, soon):
    schedule = {"type": "cron", "expression": f"{soon.minute} {soon.hour} * * *"}
    return system.create(name="nightly", schedule=schedule, jitter=3600, catchup={"policy": "all", "window": "7d"})


def planned(runs):
    return sorted(parse(run["planned_for"]) for run in runs)


def test_a_run_and_its_follower_are_planned_without_jitter(system, soon, nightly):
    follower = system.create(schedule=after("nightly"))
    system.advance(3720)
    runs = [*system.ended(nightly), *system.ended(follower)]
    assert planned(runs) == [soon, soon]
    assert {run["scheduled_for"] for run in runs} == {nightly["next_run_at"]}


@pytest.mark.thorough
def test_backfilled_and_missed_runs_name_each_day_once(system, soon, nightly):
    system.post(f"/tasks/{nightly['id']}/backfill", since=(soon - 3 * DAY).isoformat(), until=system.clock.at(0))
    system.advance(2 * DAY.total_seconds() + 3720)
    system.run_for(3)
    assert planned(system.runs(nightly)) == [soon + number * DAY for number in range(-3, 3)]


@pytest.mark.thorough
def test_the_slot_of_a_pause_is_planned_without_jitter(system, soon, nightly):
    system.post(f"/tasks/{nightly['id']}/pause")
    system.advance(3720)
    system.post(f"/tasks/{nightly['id']}/resume")
    assert planned(system.runs(nightly)) == [soon]


@pytest.mark.thorough
@pytest.mark.parametrize("jitter", [0, 1])
def test_a_slot_keeps_its_planned_time_if_its_jitter_is_shortened_while_it_waits(system, soon, nightly, jitter):
    system.advance((parse(nightly["next_run_at"]) - system.clock.now()).total_seconds() - 1)
    system.patch(f"/tasks/{nightly['id']}", jitter=jitter)
    assert planned(system.ended(nightly)) == [soon]


@pytest.mark.parametrize("expression", ["30 2 * * *", "*/20 * * * *"])
@pytest.mark.parametrize("month", [3, 10])
def test_planned_times_around_a_clock_change_are_the_slots_without_jitter(expression, month):
    since = datetime(2090, month, 24, tzinfo=UTC)
    schedule = schedules.parse({"type": "cron", "expression": expression, "timezone": "Europe/Paris"}, now=since)
    fields = {"task_id": uuid4(), "schedule": schedule, "starts_at": since, "ends_at": since + 8 * DAY}
    table = schedules.Timetable(**fields, jitter=schedules.MAX_JITTER)
    slots = list(table.upcoming(since - DAY))
    times = table.planned_times(slots)
    assert [times.get(slot, slot) for slot in slots] == list(schedules.Timetable(**fields).upcoming(since - DAY))
