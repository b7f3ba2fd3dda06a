"""The lateness of runs: under a steady load at random instants, and for tasks created just before their slot."""

import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from itertools import pairwise
from uuid import uuid4

from app import clock, db, schemas
from app.enums import Trigger
from app.models import Run
from app.runs import limits, transitions
from app.tasks import lifecycle
from app.tasks.timing import upcoming
from bench import environment, load, scale
from bench.bursts import slot_ahead
from bench.figures import PUNCTUAL, Figure

PER_SECOND = 200
SECONDS = 60
STEADY = f"steady, {PER_SECOND}/s for {SECONDS} s"
SCALED_PER_SECOND = scale.pick(PER_SECOND, tiny=10)
SCALED_SECONDS = scale.seconds(SECONDS)
SOON_TASKS = scale.pick(100, tiny=3)
LEAD_TIME = timedelta(seconds=0.5)


LIMITS = scale.pick(100, tiny=3)
WAITING = scale.pick(1000, tiny=3)
LIMITED_RUNS = scale.pick(50, tiny=5)


def steady() -> list[Figure]:
    """Measure a steady load at random instants."""
    return _steady(STEADY)


def beside_limits() -> list[Figure]:
    """Measure the same load while many runs of other tasks wait for their limits."""
    return _steady(f"{STEADY}, beside {LIMITS} limits with {WAITING:,} waiting runs each", _hold_runs)


def _steady(name: str, prepare: Callable[[], None] = lambda: None) -> list[Figure]:
    with load.running():
        load.warm_up()
        prepare()
        slots = instants(slot_ahead(PER_SECOND * SECONDS))
        load.fill(slots)
        load.wait_until_synced(before=slots[0])
        time.sleep((slots[-1] - clock.now()).total_seconds())  # counting runs meanwhile would delay them
        load.wait_for("succeeded", len(slots), since=slots[0], within=30)
        return spread(name, [run["started_at"] for run in load.delays_after_slot(slots[0])])


def soon() -> list[Figure]:
    """Create tasks half a second before their slot on an idle system, one after the other."""
    lateness = []
    with load.running():
        load.warm_up()
        for number in range(SOON_TASKS):
            slot = clock.now() + LEAD_TIME
            load.register([slot])
            load.wait_for("succeeded", 1, since=slot, within=15)
            lateness.append(load.delays_after_slot(slot)[0]["started_at"] * 1000)
            if number % 25 == 24:
                print(f"soon: {number + 1} of {SOON_TASKS}", file=sys.stderr, flush=True)
    name = "registered for 0.5 s ahead: lateness"
    return [
        Figure(name=f"{name} p50", value=statistics.median(lateness), unit="ms"),
        Figure(name=f"{name} worst of {SOON_TASKS}", value=max(lateness), unit="ms"),
    ]


def limit_gap() -> list[Figure]:
    """Measure the time from the end of a run to the next start, under a limit that permits one run at a time."""
    body = {"target": load.TARGET, "schedule": {"type": "now"}, "limit": "one"}
    with load.running():
        load.warm_up()
        with db.transaction() as session:
            now = db.now(session)
            limits.save(session, now, "one", {"concurrency": 1, "per_second": None})
            lifecycle.create_many(session, now, [schemas.TaskSchema().load(body) for _ in range(LIMITED_RUNS)])
        since = upcoming.to_milliseconds(now)  # the runs of the warm-up may be of the same second
        load.wait_for("succeeded", LIMITED_RUNS, since=since, within=60)
        runs = sorted(load.delays_after_slot(since), key=lambda run: run["started_at"])
    if len(runs) != LIMITED_RUNS:
        raise environment.NotReached(f"{len(runs)} runs were measured instead of {LIMITED_RUNS}")
    gaps = [run["started_at"] - before["finished_at"] for before, run in pairwise(runs)]
    return [Figure(name="from an end to the next start under a limit", value=statistics.median(gaps) * 1000, unit="ms")]


def _hold_runs() -> None:
    """Create limits that let a run start every 10 s, and runs that wait for them."""
    numbers = range(LIMITS)
    schedule = {"type": "once", "at": (clock.now() + timedelta(days=1)).isoformat()}
    with db.transaction() as session:
        now = db.now(session)
        for number in numbers:
            limits.save(session, now, f"limit-{number}", {"concurrency": 1, "per_second": 0.1})
        bodies = [{"target": load.TARGET, "schedule": schedule, "limit": f"limit-{number}"} for number in numbers]
        tasks = lifecycle.create_many(session, now, [schemas.TaskSchema().load(body) for body in bodies])
        runs = [transitions.NewRun(id=uuid4(), task=task, slot=now, trigger=Trigger.MANUAL) for task in tasks]
        transitions.record(session, now, runs)
    names = [f'"{column.name}"' for column in Run.__table__.columns]  # `limit` is a word of SQL
    changed = {'"id"': "gen_random_uuid()", '"scheduled_for"': "scheduled_for - number * interval '1 ms'"}
    values = ", ".join(changed.get(name, name) for name in names)
    with environment.connection() as connection:
        connection.execute(
            f"INSERT INTO runs ({', '.join(names)}) SELECT {values} FROM runs, generate_series(1, %s) AS number"
            " WHERE waits_for = 'limit'",
            [WAITING - 1],
        )


def instants(start: datetime, per_second: int = SCALED_PER_SECOND, seconds: int = SCALED_SECONDS) -> list[datetime]:
    """Return the slots of a steady load: the same ones in each round, in whole milliseconds like the API's."""
    rng = random.Random(per_second)
    offsets = sorted(rng.randrange(seconds * 1000) for _ in range(per_second * seconds))
    return [start + timedelta(milliseconds=offset) for offset in offsets]


def spread(name: str, late: Sequence[float], system: str = PUNCTUAL) -> list[Figure]:
    """Return the median, tail, maximum and minimum of some latenesses in seconds."""
    ordered = sorted(late)
    values = {
        "p50": statistics.median(ordered),
        "p99": ordered[int(len(ordered) * 0.99)],
        "worst": ordered[-1],
        "earliest": ordered[0],
    }
    return [
        Figure(name=f"{name}: lateness {statistic}", value=value * 1000, unit="ms", system=system)
        for statistic, value in values.items()
    ]
