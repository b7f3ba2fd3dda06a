"""Rows of runs that look as if tasks had been executed in the past."""

import random
from datetime import timedelta
from uuid import UUID, uuid4

from sqlalchemy import insert, text

from app import db
from app.enums import OPEN, RunState, Trigger
from app.messages import CANARY
from app.models import Run
from app.tasks.system import system_tasks


def past_run(slot, state=RunState.SUCCEEDED, late=None, **more):
    """Return the row of a run. `late` is the time from its slot to its start. Without it, the run has not started."""
    ended = state not in OPEN
    row = {
        "id": uuid4(),
        "task_id": uuid4(),
        "scheduled_for": slot,
        "task_name": "",
        "target": "debug.echo",
        "queue": "default",
        "trigger": Trigger.SCHEDULE,
        "missed": 0,
        "state": state,
        "attempt": 1,
        "fired_at": slot,
        "started_at": None if late is None else slot + late,
        "finished_at": slot + (late or timedelta(0)) if ended else None,
    }
    return row | more


def random_runs(count, since, until, seed=1):
    """Return a random mix of runs: mostly short successful ones, and a few of every other kind."""
    rng = random.Random(seed)
    rows = []
    for _ in range(count):
        slot = since + rng.random() * (until - since)
        state = rng.choices(list(RunState), [1, 1, 2, 1, 80, 6, 4, 5])[0]
        started = state in {RunState.SUCCEEDED, RunState.FAILED, RunState.RUNNING, RunState.RETRYING}
        late = timedelta(seconds=rng.lognormvariate(-4, 2)) if started else None
        rows.append(past_run(slot, state, late))
    return rows


def add(rows, size=200):
    """Insert runs in several transactions, because PostgreSQL ends one that is idle while many runs are prepared."""
    for start in range(0, len(rows), size):
        with db.transaction() as session:
            session.execute(insert(Run), rows[start : start + size])


def record(task_id, slots, state="succeeded"):
    """Record runs of a task, each with an earlier attempt and with output."""
    one = {"task": UUID(str(task_id)), "state": state}
    rows = [one | {"id": uuid4(), "slot": slot, "ended": None if state in OPEN else slot} for slot in slots]
    with db.transaction() as session:
        session.execute(
            text(
                "INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state,"
                " attempt, fired_at, finished_at, result)"
                " VALUES (:id, :task, :slot, E'a\\nname', 'debug.echo', 'default', 'schedule', 0,"
                ' :state, 2, :slot, :ended, \'{"text": "a\\nline, \\u0022quoted\\u0022"}\')'
            ),
            rows,
        )
        session.execute(
            text(
                "INSERT INTO attempts (run_id, scheduled_for, attempt, finished_at, outcome)"
                " VALUES (:id, :slot, 1, :slot, 'failed')"
            ),
            rows,
        )
        columns = "run_id, scheduled_for, attempt, part, start, content"
        session.execute(text(f"INSERT INTO output ({columns}) VALUES (:id, :slot, 1, 0, 0, 'x')"), rows)


def count(table):
    with db.transaction() as session:
        return session.scalar(text(f"SELECT count(*) FROM {table}"))


def add_canary_run(queue, ago=timedelta(0)):
    """Record that workers have executed a canary that was sent to this queue some time ago."""
    with db.transaction() as session:
        now = db.now(session)
        schedule = {"type": "interval", "every": 15}
        task = system_tasks.register(session, now, f"{CANARY}.{queue}", queue, target=CANARY, schedule=schedule)
    add([past_run(now - ago, late=timedelta(0), task_id=task, target=CANARY, queue=queue)])
