"""100,000 tasks of all kinds, and rows of workers, as input for a forecast."""

import random
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import insert, text
from sqlalchemy.orm import Session

from app import db, schemas
from app.models import Node
from app.tasks import lifecycle

TASKS = 100_000
ZONES = ("UTC", "Europe/Paris", "America/New_York", "Asia/Tokyo", "Asia/Kolkata")
QUEUES = {"default": 32, "reports": 16, "mail": 8}
TARGETS = [f"target.{number}" for number in range(20)]
TEAMS = 10


def fill(count: int = TASKS, seed: int = 7) -> None:
    """Create the tasks, the durations of their runs, and the workers."""
    rng = random.Random(seed)
    schema = schemas.TaskSchema()
    with db.transaction() as session:
        session.execute(
            text(
                "INSERT INTO targets (name, queue, signature, documentation, last_seen_at, duration)"
                " SELECT 'target.' || n, 'default', '(*args, **kwargs)', '', now(),"
                " CASE WHEN n % 2 = 0 THEN interval '20 ms' END FROM generate_series(0, 19) n ON CONFLICT DO NOTHING"
            )
        )
    for first in range(0, count, 1000):
        with db.transaction() as session:
            db.set_time_limit(session, db.BULK_LIMIT)
            now = db.now(session)
            bodies = [_body(rng, number, now) for number in range(first, min(first + 1000, count))]
            lifecycle.create_many(session, now, [schema.load(body) for body in bodies])
    with db.transaction() as session:
        _create_durations_and_workers(session)


def _create_durations_and_workers(session: Session) -> None:
    """Create durations for four of five tasks: most take some milliseconds, few take minutes."""
    session.execute(
        text(
            "INSERT INTO durations SELECT id, target,"
            " 0.004 * power(10, 3.5 * power(hashtext(name) / 4294967296.0 + 0.5, 4)), 8, now(), now()"
            " FROM tasks WHERE abs(hashtext(name)) % 5 > 0"
        )
    )
    now = db.now(session)
    for queue, processes in QUEUES.items():
        details = {"queues": [queue], "processes": processes, "most": processes, "running": 0, "versions": {}}
        node = {"name": f"worker@{queue}", "kind": "worker", "started_at": now, "details": details}
        session.execute(insert(Node).values(seen_at=now + timedelta(days=1), **node))
    session.execute(text("ANALYZE tasks"))
    session.execute(text("ANALYZE durations"))


def _body(rng: random.Random, number: int, now: datetime) -> dict[str, Any]:
    kind = rng.choices(("cron", "interval", "once", "rrule"), (40, 40, 10, 10))[0]
    schedule = dict(_SCHEDULES[kind](rng, now))
    return {
        "name": f"{kind}-{number}",
        "target": rng.choice(TARGETS),
        "queue": rng.choices(tuple(QUEUES), (70, 20, 10))[0],
        "labels": {"team": str(number % TEAMS)},
        "schedule": {"type": kind} | schedule,
        "jitter": rng.choice((0, 0, 30, 300)) if kind != "once" else 0,
    }


def _cron(rng: random.Random, _now: datetime) -> Iterator[tuple[str, Any]]:
    minute, hour = rng.choice((0, 0, 0, 30, rng.randrange(60))), rng.randrange(24)
    shapes = (
        f"{minute} {hour} * * *",
        f"{rng.randrange(60)} {hour} * * MON-FRI",
        f"{rng.randrange(60)} */{rng.choice((2, 3, 4, 6))} * * *",
        f"{rng.randrange(60)} * * * *",
        f"*/{rng.choice((10, 15, 20, 30))} * * * *",
        f"{minute} {hour} 1,15 * *",
    )
    yield "expression", rng.choices(shapes, (30, 20, 15, 25, 5, 5))[0]
    yield "timezone", rng.choice(ZONES)


def _interval(rng: random.Random, now: datetime) -> Iterator[tuple[str, Any]]:
    yield "every", rng.choice((300, 600, 900, 1800, 3600, 3600, 7200, rng.randrange(600, 7200), 86_400))
    yield "anchor", (now - timedelta(seconds=rng.random() * 86_400)).isoformat()


def _once(rng: random.Random, now: datetime) -> Iterator[tuple[str, Any]]:
    yield "at", (now + timedelta(seconds=600 + rng.random() * 172_800)).isoformat()


def _rrule(rng: random.Random, now: datetime) -> Iterator[tuple[str, Any]]:
    yield (
        "rule",
        rng.choice(
            (
                "FREQ=DAILY",
                "FREQ=WEEKLY;BYDAY=MO,WE,FR",
                "FREQ=HOURLY;INTERVAL=2",
                "FREQ=DAILY;BYHOUR=9,12;BYMINUTE=0",
                "FREQ=MONTHLY;BYDAY=-1FR",
            )
        ),
    )
    yield "starts", (now - timedelta(seconds=rng.random() * 86_400)).isoformat()
    yield "timezone", rng.choice(ZONES)


_SCHEDULES = {"cron": _cron, "interval": _interval, "once": _once, "rrule": _rrule}
