"""An edit of a calendar with 100,000 tasks (or TASKS), while other tasks run under a steady load."""

import os
import random
import time
from datetime import timedelta

from app import clock, db, schemas
from app.tasks import lifecycle
from app.tasks.calendars import calendar_days, calendars
from bench import environment, lateness, load, scale
from bench.bursts import slot_ahead
from bench.figures import Figure

TASKS = int(os.environ.get("TASKS", "100000"))
BATCH = 1_000
PER_SECOND = 50
SECONDS = max(10, TASKS // 500)
"""About as long as the correction of the next slots takes."""


def edit() -> list[Figure]:
    """Close the day of all next slots. Each task has its own time and jitter, so that no two share a computation."""
    tasks = scale.count(TASKS)
    seconds = scale.seconds(SECONDS)
    today = clock.now().date()
    days = [str(today + timedelta(days=number)) for number in range(4)]
    # No task of the calendar is due during the measurement. The last day is opened, because it may be a holiday.
    _save(closed=days[:3], opened=days[3:])
    with load.running():
        load.warm_up()
        for start in range(0, tasks, BATCH):
            _register(min(BATCH, tasks - start))
        load.wait_until_synced(before=clock.now() + timedelta(minutes=5))
        if (due := _count_due_by(days[-1])) != tasks:
            raise environment.NotReached(f"the edit would move the next slots of only {due} tasks")
        first = slot_ahead(PER_SECOND * seconds)
        slots = sorted(first + timedelta(seconds=random.uniform(0, seconds)) for _ in range(PER_SECOND * seconds))
        load.fill(slots)
        load.wait_until_synced(before=first)
        time.sleep(max(0, (first - clock.now()).total_seconds()))
        started = time.monotonic()
        _save(closed=days, opened=[])
        saved = time.monotonic()
        while load.scalar("SELECT is_retiming FROM calendars") and time.monotonic() < started + 900:
            time.sleep(0.5)
        corrected = time.monotonic()
        if left := _count_due_by(days[-1]):
            raise environment.NotReached(f"the next slots of {left} tasks are still on a closed day")
        time.sleep(max(0, (slots[-1] - clock.now()).total_seconds()))
        load.wait_for("succeeded", len(slots), since=first, within=30)
        delays = [run["started_at"] for run in load.delays_after_slot(first)]
    name = f"edit of a calendar with {TASKS:,} tasks"
    return [
        Figure(name=f"{name}: saved", value=(saved - started) * 1000, unit="ms"),
        Figure(name=f"{name}: all next slots corrected", value=corrected - started, unit="s"),
        *lateness.spread(f"{name}, {PER_SECOND} other runs/s for {SECONDS} s", delays),
    ]


def _count_due_by(day: str) -> int:
    is_due = "calendar_name IS NOT NULL AND next_run_at < CAST(:day AS timestamptz) + interval '1 day'"
    return int(load.scalar(f"SELECT count(*) FROM tasks WHERE {is_due}", day=f"{day}T00:00Z"))


def _save(closed: list[str], opened: list[str]) -> None:
    public_days = calendar_days.public_days("DE-BY", clock.now())
    fields = {"holidays": "DE-BY", "categories": None, "weekend": [], "closed": closed, "open": opened}
    with db.transaction() as session:
        calendars.save(session, "bench", fields, public_days)


def _register(count: int) -> None:
    schema, items = schemas.TaskSchema(), []
    for _ in range(count):
        expression = f"{random.randrange(60)} {random.randrange(23)} * * *"
        schedule = {"type": "cron", "expression": expression, "calendar": "bench"}
        items.append(schema.load({"target": load.TARGET, "schedule": schedule, "jitter": 60}))
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        lifecycle.create_many(session, clock.now(), items)
