"""Random edits of a calendar, against a reference that keeps one record for each original time."""

import random
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from app.dispatch import planning
from app.schedules import history, policies
from app.schedules.calendars import working_days

DAY, HOUR = timedelta(days=1), timedelta(hours=1)
START = datetime(2027, 3, 20, 0, 30, tzinfo=UTC)
DAYS = [START.date() + number * DAY for number in range(-50, 90)]


class Reference:
    def __init__(self, originals, rule, closed):
        self.rule, self.closed = rule, closed
        self.slots = {time: self.move(time) for time in originals}
        self.position, self.skipped = START, set()

    def move(self, time):
        if isinstance(self.rule, int):
            month = [day for day in DAYS if day.month == time.month and day not in self.closed]
            return time + (month[self.rule - (self.rule > 0)] - time.date())
        step = {"skip": 0, "next": 1, "previous": -1}[self.rule]
        return next(
            (time + n * step * DAY for n in range(32) if (time + n * step * DAY).date() not in self.closed), None
        )

    def fire(self, now):
        due = sorted({slot for slot in self.slots.values() if slot and self.position < slot <= now})
        runs = []
        for slot in due:
            times = {time for time in self.slots if self.slots[time] == slot}
            runs.append((slot, max(times - self.skipped or times), times <= self.skipped))
            for time in times:
                del self.slots[time]
        self.position = now
        return runs

    def edit(self, closed, now):
        self.closed = closed
        first = min((slot for slot in self.slots.values() if slot and slot > self.position), default=now)
        self.position = min(now, first - planning.MICROSECOND)
        for time, old in self.slots.items():
            slot = self.move(time)
            if self.rule not in {"skip", "previous"} and old > self.position:
                while slot <= self.position or slot.date() in closed:
                    slot += DAY
            self.slots[time] = slot


def days(closed):
    return working_days.WorkingDays(weekend=frozenset(), exceptions=frozenset(closed))


def new_task(schedule, calendar):
    task = SimpleNamespace(
        id=UUID(int=1),
        schedule=schedule,
        calendar_days=working_days.encode(calendar),
        calendar_version=START,
        updated_at=START,
        slot_history=history.encode(history.History(position=START, version=START)),
        jitter=timedelta(0),
        catchup_policy="all",
        **dict.fromkeys(["starts_at", "ends_at", "catchup_window", "expires", "skips"]),
        **dict.fromkeys(["calendar_fired_until", "last_run_at"]),
    )
    task.next_run_at = planning.timetable(task, START).next_after(START)
    return task


def retime(task, now):
    present = planning.current(task, now)
    vars(task).update({name: getattr(present, name) for name in planning.Replanned.COLUMNS})


def fire(task, now):
    retime(task, now)
    plan = planning.plan(task, now, 60)
    task.next_run_at, task.last_run_at = plan.next_slot, plan.due[-1].slot if plan.due else task.last_run_at
    return [(due.slot, due.planned_for or due.slot, bool(due.skipped_by)) for due in plan.due]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("rule", ["skip", "next", "previous", 3, -2])
def test_each_original_time_gets_the_slot_of_the_reference(rule, seed):
    rng = random.Random(f"{rule} {seed}")
    zone = ZoneInfo(rng.choice(["UTC", "Europe/Berlin", "Asia/Tokyo"]))
    hours = {hour: rng.sample(range(1, 29), rng.choice([3, 12, 28])) for hour in (7, 16)}
    first, second = (f"0 {hour} {','.join(map(str, numbers))} * *" for hour, numbers in hours.items())
    schedule = {"type": "cron", "expression": first, "also": [second], "timezone": zone.key, "calendar": "c"}
    schedule["working_day" if isinstance(rule, int) else "on_closed"] = rule
    originals = [
        datetime(day.year, day.month, day.day, hour, tzinfo=zone)
        for day in DAYS[31:111]
        for hour in hours
        if day.day in hours[hour]
    ]
    closed = set(rng.sample(DAYS, 40))
    calendar = working_days.Calendar(days=days(closed), changed_at=START)
    task, reference, now = new_task(schedule, calendar), Reference(originals, rule, closed), START
    for _ in range(40):
        now += rng.choice([1, 5, 9, 20]) * HOUR
        if rng.random() < 0.7:
            assert fire(task, now) == reference.fire(now)
        if rng.random() < 0.3:
            retime(task, now)
            slot = next(planning.timetable(task, now).upcoming(now + rng.randrange(3) * DAY))
            task.skips = (task.skips or {}) | {policies.skip_key(slot): "somebody"}
            reference.skipped |= {time for time in reference.slots if reference.slots[time] == slot}
        if rng.random() < 0.6:
            closed = closed ^ {now.date() + rng.randint(-3, 4) * DAY for _ in range(2)}
            calendar = calendar.edited(days(closed), now)
            task.calendar_days = working_days.encode(calendar)
            reference.edit(closed, now)
