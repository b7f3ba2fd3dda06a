"""The row of a schedule type decides how its tasks live, also for a type that is added later."""

import json

import pytest

from app import schedules
from app.schedules import serialization
from app.schedules.definitions import Manual
from punctual import schedule_types
from punctual.schedule_types import ScheduleType, Slots

TASKS = "/api/v1/tasks"

EXAMPLES = {
    "now": {"at": "2090-01-01T00:00:00Z"},
    "once": {"at": "2090-01-01T00:00:00Z"},
    "cron": {"expression": "0 * * * *"},
    "interval": {"every": 3600},
    "rrule": {"rule": "FREQ=HOURLY", "starts": "2020-01-01T07:00:00Z"},
    "after": {"task": "upstream"},
    "manual": {},
    "at_start": {},
}
"""A series must have several slots a day."""


class AtStart(Manual):
    pass


@pytest.fixture(params=["at_start", *schedule_types.TYPES])
def task(request, register, monkeypatch):
    """A task of each type. `at_start` is a new type without slots, which only the table and the parser know."""
    row = ScheduleType(Slots.NONE, start_field=None, has_local_times=False, is_on_demand=False)
    monkeypatch.setitem(schedule_types.TYPES, "at_start", row)
    monkeypatch.setitem(serialization._SCHEDULE_TYPES, "at_start", serialization._ScheduleType(make=AtStart, fields={}))
    monkeypatch.setattr(schedules, "dump", dump)
    register(name="upstream", schedule={"type": "manual"})
    created = register(name="subject", schedule={"type": request.param, **EXAMPLES[request.param]})
    assert created["schedule"]["type"] == request.param
    return created


def dump(schedule):
    return {"type": "at_start"} if isinstance(schedule, AtStart) else serialization.dump(schedule)


def assert_active(task):
    assert task["state"] == "active"
    assert (task["next_run_at"] is not None) == schedule_types.of(task["schedule"]).has_timetable


def test_an_interval_from_the_end_has_its_own_row():
    row = schedule_types.of({"type": "interval", "every": 60, "from_end": True})
    assert (row.counts_from_end, row.has_timetable, row.is_recurring, row.has_anchor) == (True, True, True, True)
    assert not schedule_types.of({"type": "interval", "every": 60, "from_end": False}).counts_from_end
    assert not any(each.counts_from_end for each in schedule_types.TYPES.values())


def test_a_task_of_each_type_is_active_after_a_resume(client, task):
    assert client.post(f"{TASKS}/{task['id']}/pause", json={}).json["state"] == "paused"
    assert_active(client.post(f"{TASKS}/{task['id']}/resume", json={}).json)


def test_a_task_of_each_type_is_active_after_a_restore(client, task):
    client.delete(f"{TASKS}/{task['id']}")
    assert_active(client.post(f"{TASKS}/{task['id']}/restore", json={}).json)


def test_a_task_of_each_type_is_active_after_an_import(client, task):
    lines = map(json.loads, client.get(f"{TASKS}/export?complete=1").text.splitlines())
    items = [line for line in lines if line.get("name") == "subject"]
    client.delete(f"{TASKS}/{task['id']}")
    client.post(f"{TASKS}/import", json={"items": items})
    assert_active(client.get(f"{TASKS}/by-name/subject").json)


@pytest.mark.parametrize("name", schedule_types.names(lambda each: each.has_local_times))
def test_each_type_with_local_times_skips_a_closed_day(client, register, name):
    schedule = {"type": name, **EXAMPLES[name]}
    first_day = register(name="plain", schedule=schedule)["next_run_at"][:10]
    client.put("/api/v1/calendars/office", json={"closed": [first_day], "weekend": []})
    assert register(name="office", schedule=schedule | {"calendar": "office"})["next_run_at"][:10] > first_day


@pytest.mark.parametrize("name", schedule_types.names(lambda each: each.slots is Slots.SERIES))
def test_the_forecast_repeats_each_type_with_a_series(client, register, name):
    register(schedule={"type": name, **EXAMPLES[name]})
    assert client.get("/api/v1/forecast").json["runs"] > 1
