"""Creates tasks, waits for their runs, and reads the timestamps."""

import functools
import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

from sqlalchemy import text
from support import leaders

from app import clock, db, schedules, schemas, settings
from app.dispatch import wakeup
from app.models import Task
from app.tasks import lifecycle
from app.tasks.fields import columns
from app.tasks.timing import upcoming
from beat import redbeat_entries
from bench import environment, history, population, scale
from bench.environment import NotReached

TARGET = population.TARGET
WARM_UP = 60
TIME_COLUMNS = ("fired_at", "published_at", "started_at", "finished_at")
OWN_RUNS = "scheduled_for >= :since AND target = :target"
"""Excludes the runs of canaries."""

CHANGING_COLUMNS = ("id", "bucket", "name", "schedule", "next_run_at", "synced_version")
"""The columns in which copies of a task differ."""

QUIET_TIME = timedelta(seconds=6)
"""The time before the slot of a burst by which its set-up must have ended."""

CHECK_WAIT = timedelta(seconds=7)
"""The time until the next check for obstacles, which comes every 5 s, with a margin."""

SET_UP_PER_SECOND = 1_500
"""The tasks that two slow cores create, sync and check per second."""

BEAT = "celery -A beat.main:celery_app beat"
WORKER = "celery -A workers.main:celery_app worker --concurrency=2"


@contextmanager
def running(
    *, beats: int = 2, workers: int = 1, beat: str = BEAT, worker: str = WORKER, env: Mapping[str, str] | None = None
) -> Iterator[None]:
    """Run beats, and workers. Yield when all buckets are held and the targets are announced."""
    beats = scale.pick(beats, tiny=1)
    lines = {f"beat.{n}": beat for n in range(beats)} | {f"worker.{n}": worker for n in range(workers)}
    started = clock.now()

    def ready() -> bool:
        return (not beats or is_shared_by(beats)) and (not workers or is_target_offered(started))

    with environment.running(lines, env):
        environment.wait(
            ready,
            within=60,
            missing=lambda: f"{beats} beats did not lead all buckets, or no worker was up",
            max_pause=0.3,
        )
        if beats and history.requested_tasks():
            _wait_until_adopted(has_workers=bool(workers))
        yield


def _wait_until_adopted(*, has_workers: bool) -> None:
    """Wait until new beats have synced and checked the tasks of an aged database, as old beats have long ago."""
    within = 60 + history.requested_tasks() / 500
    environment.wait(is_rebuilt, within=within, missing=lambda: "the aged tasks were not in Redis", every=0.5)
    if has_workers:
        environment.wait(
            lambda: bool(scalar("SELECT known_offers <> '{}' AND passes = '[]' FROM survey")),
            within=within,
            missing=lambda: "the aged tasks were not checked for obstacles",
            every=0.5,
        )


def is_rebuilt() -> bool:
    """Return whether a beat has marked each bucket as complete."""
    keys = [redbeat_entries.synced_key(bucket) for bucket in range(settings.load().PUNCTUAL_BUCKETS)]
    return bool(environment.client().exists(*keys) == len(keys))


def register(
    slots: Sequence[datetime],
    target: str = TARGET,
    kwargs: Mapping[str, Any] | None = None,
    *,
    every: int | None = None,
    **fields: Any,
) -> list[UUID]:
    """Create a task for each slot with the API's use case. With `every`, it recurs after so many seconds."""
    schema = schemas.TaskSchema()
    body = {"target": target, "kwargs": dict(kwargs or {}), **fields}
    bodies = [body | {"schedule": _schedule(slot, every)} for slot in slots]
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        created = lifecycle.create_many(session, clock.now(), [schema.load(body) for body in bodies])
    return [task.id for task in created]


def fill(
    slots: Sequence[datetime],
    *,
    synced: bool = False,
    own_kwargs: Callable[[], Mapping[str, Any]] | None = None,
    every: int | None = None,
    **options: Any,
) -> None:
    """Create a task for each slot like `register`: the first one with the use case, the others as copies of its row.

    This creates a million tasks in about a minute. With `synced`, they count as having their entry in Redis.
    `own_kwargs` returns the arguments of each task.
    """
    changing = (*CHANGING_COLUMNS, "kwargs") if own_kwargs else CHANGING_COLUMNS
    if own_kwargs:
        options["kwargs"] = own_kwargs()
    (first,) = register(slots[:1], every=every, **options)
    names = ", ".join(f'"{column.name}"' for column in Task.__table__.columns)  # `limit` is a word of SQL
    values = ", ".join(f"{'c' if c.name in changing else 't'}.{c.name}" for c in Task.__table__.columns)
    with environment.connection() as connection, connection.transaction(), connection.cursor() as cursor:
        kinds = "id uuid, bucket smallint, name text, schedule jsonb, next_run_at timestamptz, synced_version int"
        cursor.execute(f"CREATE TEMP TABLE copies ({kinds}, kwargs jsonb) ON COMMIT DROP")
        with cursor.copy("COPY copies FROM STDIN") as copy:
            for slot in slots[1:]:
                task_id = uuid4()
                schedule = _stored_schedule(slot, every)
                row = (task_id, columns.bucket(task_id), f"bench-{task_id.hex}", schedule, slot, int(synced))
                copy.write_row((*row, json.dumps(own_kwargs()) if own_kwargs else None))
        cursor.execute(f"INSERT INTO tasks ({names}) SELECT {values} FROM copies c, tasks t WHERE t.id = %s", [first])
    for bucket in range(settings.load().PUNCTUAL_BUCKETS):
        wakeup.wakeup_sender().send(wakeup.Wakeup(bucket=bucket))


def make_daily(slot: datetime) -> None:
    """Give the one-time tasks of this whole minute a cron expression instead."""
    schedule = upcoming.parse({"type": "cron", "expression": f"{slot.minute} {slot.hour} * * *"}, slot)
    with environment.connection() as connection:
        values = json.dumps(schedules.dump(schedule)), _stored_schedule(slot, None)
        connection.execute("UPDATE tasks SET schedule = %s WHERE schedule = %s", values)


def burst_slot(count: int) -> datetime:
    """Wait for the beats' first check for obstacles. Return a whole second that leaves time to set up `count` tasks."""
    if scale.is_tiny():
        return (clock.now() + QUIET_TIME).replace(microsecond=0)
    wait_until_checked()
    set_up = CHECK_WAIT + timedelta(seconds=count / SET_UP_PER_SECOND)
    return (clock.now() + set_up + QUIET_TIME + timedelta(seconds=0.5)).replace(microsecond=0)


def wait_until_set_up(slot: datetime) -> None:
    """Wait until the tasks of a burst are synced and checked. Raise NotReached if less than QUIET_TIME is left.

    A tiny run waits only for the sync, because new beats make their first check after 15 s.
    """
    wait_until_synced(before=slot)
    if scale.is_tiny():
        return
    wait_until_checked()
    seconds_left = (slot - clock.now()).total_seconds()
    message = f"the set-up ended {seconds_left:.1f} s before the slot"
    if seconds_left < QUIET_TIME.total_seconds():
        raise NotReached(f"{message}, but must end {QUIET_TIME.seconds} s before it; lower SET_UP_PER_SECOND")
    print(message, file=sys.stderr, flush=True)


def wait_until_checked() -> None:
    """Wait until the beats have checked all tasks for obstacles."""
    environment.wait(
        lambda: scalar("SELECT EXISTS (SELECT FROM survey) AND NOT EXISTS (SELECT FROM unchecked_tasks)"),
        within=60,
        missing=lambda: "no beat had checked the tasks for obstacles",
        max_pause=0.5,
    )


def wait_until_synced(before: datetime) -> None:
    """Wait until each task has its entry. Raise Missing if that takes until a second before the slot."""
    seconds_left = (before - clock.now()).total_seconds() - 1
    unsynced = "SELECT count(*) FROM tasks WHERE version <> synced_version"
    environment.wait(
        lambda: scalar(unsynced) == 0,
        within=seconds_left,
        missing=lambda: f"{scalar(unsynced)} tasks had no entry yet, a second before their slot",
        max_pause=2,
    )


def wait_until_unscheduled(due_by: datetime) -> None:
    """Wait until Redis has no entry that is due by this time."""
    keys = [redbeat_entries.schedule_key(bucket) for bucket in range(settings.load().PUNCTUAL_BUCKETS)]
    with environment.client() as client:
        environment.wait(
            lambda: not any(client.zcount(key, 0, due_by.timestamp()) for key in keys),
            within=30,
            missing=lambda: "fired tasks still had their entries",
        )


def wait_for(state: str, count: int, *, since: datetime, within: float, target: str = TARGET) -> None:
    """Wait until `count` runs of slots from `since` on are in this state. Raise Missing with the current states."""
    query = text(f"SELECT state, count(*) FROM runs WHERE {OWN_RUNS} GROUP BY state")

    def states() -> dict[str, int]:
        with db.statement() as session:
            return {row[0]: row[1] for row in session.execute(query, {"since": since, "target": target})}

    def missing() -> str:
        current_states = states()
        return f"{current_states.get(state, 0)} of {count} runs were {state}; there are {current_states or 'none'}"

    environment.wait(lambda: states().get(state, 0) >= count, within=within, missing=missing)


def delays_after_slot(since: datetime, target: str = TARGET, *, only_started: bool = False) -> list[Mapping[str, Any]]:
    """Return for each run from `since` on the seconds from its slot to each timestamp. Raise Missing for early
    runs."""
    columns = ", ".join(f"extract(epoch FROM {column} - scheduled_for)::float AS {column}" for column in TIME_COLUMNS)
    query = text(f"SELECT {columns} FROM runs WHERE {OWN_RUNS}")
    with db.transaction() as session:
        delays: list[Mapping[str, Any]] = [
            dict(row) for row in session.execute(query, {"since": since, "target": target}).mappings()
        ]
    if only_started:
        delays = [run for run in delays if run["started_at"] is not None]
    early = [run for run in delays if run["started_at"] < 0]
    if early:
        raise NotReached(f"{len(early)} runs started before their slot, so the figures are invalid: {early[:3]}")
    return delays


def warm_up(target: str = TARGET) -> None:
    """Execute a few dozen runs, to open connections and to measure the target, which determines the size of batches."""
    slot = clock.now() + timedelta(seconds=1)
    register([slot] * WARM_UP, target)
    wait_for("succeeded", WARM_UP, since=slot, within=60, target=target)
    environment.wait(
        lambda: bool(_duration(target)), within=15, missing=lambda: f"no worker had announced the duration of {target}"
    )
    print(f"{target} takes {_duration(target) * 1000:.1f} ms", file=sys.stderr, flush=True)


def _schedule(slot: datetime, every: int | None) -> dict[str, Any]:
    if every:
        return {"type": "interval", "every": every, "anchor": slot.isoformat()}
    return {"type": "once", "at": slot.isoformat()}


@functools.lru_cache(maxsize=1)
def _stored_schedule(slot: datetime, every: int | None) -> str:
    """Return the schedule as JSON, as a task's row holds it."""
    return json.dumps(schedules.dump(upcoming.parse(_schedule(slot, every), slot)))


def set_duration(duration: timedelta | None) -> None:
    """Record how long a run of the target takes, as a worker would. None stands for a target that has never run."""
    with environment.connection() as connection:
        connection.execute("UPDATE targets SET duration = %s WHERE name = %s", [duration, TARGET])


def scalar(query: str, **values: Any) -> Any:
    with db.statement() as session:
        return session.scalar(text(query), values)


def is_shared_by(beats: int) -> bool:
    return leaders.share_buckets(environment.client(), buckets=settings.load().PUNCTUAL_BUCKETS, beats=beats)


def _duration(target: str) -> float:
    """Return the seconds that a run takes, or 0 if they are unknown."""
    query = "SELECT extract(epoch FROM duration)::float FROM targets WHERE name = :name"
    return float(scalar(query, name=target) or 0)


def is_target_offered(since: datetime) -> bool:
    query = "SELECT count(*) FROM targets WHERE name = :name AND last_seen_at >= :since"
    return bool(scalar(query, name=TARGET, since=since))
