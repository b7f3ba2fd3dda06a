"""Which slots of a due task are recorded, and when tasks are due next."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import UUID

import pytest

from app import schedules
from app.dispatch import planning
from app.enums import Catchup, TaskState
from app.schedules import policies
from app.schedules.policies import DueSlot

NOW = datetime(2026, 11, 21, 12, 0, tzinfo=UTC)
HOUR = timedelta(hours=1)


def ago(hours: float) -> datetime:
    return NOW - hours * HOUR


def due_slots(first: datetime, window: timedelta | None, policy: Catchup = Catchup.ALL):
    schedule = {"type": "interval", "every": 3600, "anchor": ago(48).isoformat()}
    slots = schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedules.parse(schedule, now=NOW))
    due, following = planning.due_slots(slots, first, window, policy, NOW)
    assert following == NOW + HOUR
    return due


def caught_up(slot: datetime) -> DueSlot:
    return DueSlot(slot=slot, must_run=True)


def test_a_task_that_is_on_time_has_one_due_slot():
    assert due_slots(NOW, HOUR) == [DueSlot(slot=NOW)]


def test_missed_slots_within_the_window_are_caught_up():
    assert due_slots(ago(2), 2 * HOUR) == [caught_up(ago(2)), caught_up(ago(1)), DueSlot(slot=NOW)]


def test_one_skipped_run_represents_all_slots_before_the_window():
    assert due_slots(ago(5), 1.5 * HOUR) == [
        DueSlot(slot=ago(5), missed=3, skipped=True),
        caught_up(ago(1)),
        DueSlot(slot=NOW),
    ]


def test_without_a_window_every_missed_slot_is_caught_up():
    assert [due.slot for due in due_slots(ago(30), None)] == [ago(hours) for hours in range(30, -1, -1)]


def test_a_slot_that_can_still_start_on_time_runs_even_if_the_window_is_zero():
    assert due_slots(NOW, timedelta(0), Catchup.NONE) == [DueSlot(slot=NOW)]


def test_the_next_run_at_of_a_task_is_recorded_even_if_the_schedule_no_longer_contains_it():
    next_run_at = ago(0.5)
    assert due_slots(next_run_at, HOUR) == [caught_up(next_run_at), DueSlot(slot=NOW)]


def task(number: int, **fields) -> SimpleNamespace:
    defaults = {"state": TaskState.ACTIVE, "next_run_at": NOW, "max_runs": None, "run_count": 0}
    return SimpleNamespace(id=UUID(int=number), **defaults | fields)


@pytest.mark.parametrize(
    ("case", "task_", "plan", "expected"),
    [
        ("not due yet", task(1, next_run_at=NOW + HOUR), None, NOW + HOUR),
        ("left for the next batch", task(1), None, NOW),
        ("paused by a person", task(1, state=TaskState.PAUSED), None, None),
        ("fired", task(1), "ready", NOW + HOUR),
        ("fired for the last time", task(1, max_runs=1), "ready", None),
        ("impossible to plan", task(1), "invalid", None),
        ("too slow to plan under a lock", task(1), "slow", None),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_next_slot_of_a_task(case, task_, plan, expected):
    ready = [planning.Plan(task=task_, due=[DueSlot(slot=NOW)], next_slot=NOW + HOUR)] if plan == "ready" else []
    plans = planning.Plans(
        ready=ready,
        invalid={task_.id: "reason"} if plan == "invalid" else {},
        slow={task_.id: task_} if plan == "slow" else {},
    )
    assert planning.next_slots([task_], plans, {task_.id: 1}) == {task_.id: expected}


@pytest.mark.parametrize(
    ("common", "difference"),
    [
        ({}, {"schedule": {"type": "cron", "expression": "7 * * * *"}}),
        ({}, {"starts_at": NOW + 5 * HOUR}),
        ({}, {"ends_at": NOW}),
        ({}, {"catchup_policy": "all"}),
        ({}, {"catchup_window": HOUR}),
        ({"catchup_policy": "all"}, {"expires": HOUR}),
        ({}, {"next_run_at": NOW - HOUR}),
        ({"jitter": HOUR}, {}),
        ({"schedule": {"type": "once", "at": (NOW - 3 * HOUR).isoformat()}}, {"updated_at": NOW}),
    ],
)
def test_tasks_that_are_planned_together_get_their_own_slots(monkeypatch, common, difference):
    monkeypatch.setattr(planning, "BATCH_TIME", 300)
    monkeypatch.setattr(planning, "QUICK_TIME", 300)
    fields = {
        "schedule": {"type": "cron", "expression": "0 * * * *"},
        "jitter": timedelta(0),
        "catchup_policy": "none",
        "next_run_at": NOW - 3 * HOUR,
        "updated_at": NOW - 4 * HOUR,
        **dict.fromkeys(["starts_at", "ends_at", "catchup_window", "expires", "skips"]),
        **dict.fromkeys(["calendar_days", "calendar_version", "calendar_fired_until", "slot_history"]),
        **common,
    }
    tasks = [SimpleNamespace(id=UUID(int=number), **fields | own) for number, own in enumerate([difference, {}, {}])]
    alone = [planning.plan(each, NOW, planning.MAX_TIME) for each in tasks]
    assert alone[0][1:] != alone[1][1:]
    assert sorted(planning.plan_all(tasks, NOW).ready, key=lambda plan: plan.task.id) == alone


OUTAGES = {
    "every minute": ({"type": "cron", "expression": "* * * * *"}, 8),
    "no slot for a month": ({"type": "cron", "expression": "*/5 * * 9 *"}, 60),
    "a change of the clock": ({"type": "cron", "expression": "*/10 1-3 * * *", "timezone": "Europe/Berlin"}, 20),
    "pairs of slots": ({"type": "rrule", "rule": "FREQ=DAILY;BYHOUR=9;BYMINUTE=0;BYSECOND=0,1"}, 300),
    "a rule that has ended": ({"type": "rrule", "rule": "FREQ=MINUTELY;COUNT=700"}, 3),
    "interval": ({"type": "interval", "every": 77.7}, 7),
}
RESTART = datetime(2026, 11, 1, 2, 0, 5, tzinfo=UTC)


def table_of(schedule, start, jitter=0):
    if schedule["type"] == "rrule":
        schedule = schedule | {"starts": start.isoformat()}
    parsed = schedules.parse(schedule, now=start)
    return schedules.Timetable(task_id=schedules.NO_TASK, schedule=parsed, jitter=timedelta(seconds=jitter))


@pytest.mark.parametrize("jitter", [0, 90])
@pytest.mark.parametrize(("schedule", "days"), OUTAGES.values(), ids=OUTAGES)
def test_after_a_long_outage_the_newest_slots_are_found_and_all_are_counted(schedule, days, jitter):
    start = RESTART - timedelta(days=days)
    table = table_of(schedule, start, jitter)
    every_slot = list(table.between(start, RESTART))
    for policy in Catchup:
        due, following = planning.due_slots(table, every_slot[0], None, policy, RESTART)
        assert due == policies.apply_catchup(every_slot, RESTART, policy)
        assert following == table.next_after(RESTART)
        in_window = [slot for slot in every_slot if slot >= RESTART - 24 * HOUR]
        skipped, *due = planning.due_slots(table, every_slot[0], 24 * HOUR, policy, RESTART)[0]
        assert skipped == DueSlot(slot=every_slot[0], missed=len(every_slot) - len(in_window) - 1, skipped=True)
        assert due == policies.apply_catchup(in_window, RESTART, policy)


@pytest.mark.parametrize("days", [1, 300])
def test_the_number_of_computed_slots_does_not_grow_with_the_outage(monkeypatch, days):
    computed = []
    jitter_of = schedules.Timetable._jitter_of
    monkeypatch.setattr(schedules.Timetable, "_jitter_of", lambda *args: computed.append(1) or jitter_of(*args))
    start = RESTART - timedelta(days=days)
    table = table_of({"type": "cron", "expression": "* * * * *"}, start, jitter=30)
    due, _ = planning.due_slots(table, table.next_after(start), 12 * HOUR, Catchup.LATEST, RESTART)
    assert sum(each.missed + 1 for each in due) == pytest.approx(days * 1440, abs=1)
    assert len(computed) < 50
