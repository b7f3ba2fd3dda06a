"""Chooses the runs that their limits permit to start.

A run whose task names a limit waits (`waits_for`) before each attempt. `choose_runs` selects the runs that may start.
Each occupies a place in its limit until its attempt ends, even if its message was lost or its worker has died. A limit
therefore also holds while processes fail.

`per_second` counts starts. Runs that were sent while no worker was free start together later. So only the starts of one
second are sent ahead, and late starts delay the next ones.

Runs that were retried together have limits of their own. Such a run starts only if a process is free for it and no
other run waits for a process, so that due runs stay on time however slow the workers are.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import select, text, tuple_
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.db import run_conditions
from app.enums import RunState, Wait
from app.messages import ASYNC_SUFFIX, COMMAND, HOST_PREFIX, RunReference
from app.models import Run
from app.monitoring import nodes, offers
from app.runs.limits import RETRY_PREFIX
from punctual.execution import project_targets

BATCH = 500
"""Maximum number of runs that start in one transaction."""

MAX_MISSING_ROUNDS = 5
"""Queries that may find further missing targets, before one reads the targets of all waiting runs."""

BURST = timedelta(seconds=0.1)
"""If the last check was longer ago than this, the starts that `per_second` permitted before are lost. So a second never
has over 10 % more starts than permitted."""

MAX_END_INTERVAL = 0.08
"""Maximum number of seconds between two checks whether a run has ended and freed a place."""

END_INTERVAL_PER_LIMIT = 0.001
"""The same, for each full limit. So checking many limits takes as much processor time as checking a few."""

SHARED_END_INTERVAL = 0.25
"""The same if runs of other shards occupy places, because that check asks all shards."""

START_DELAY = timedelta(seconds=0.5)
"""A run that was sent longer ago than this and has not started waits for a free process."""

ADMITTED_AT = "coalesce(published_at, fired_at + limited_for, fired_at)"
"""When its limit admitted a run, as SQL text. The time may be too early, but never too late.

A run has no `published_at` if the broker has refused its message. Workers then pull it, often together with others.
"""


def count_resent(session: Session, names: Collection[str]) -> None:
    """Delay the next starts of limits whose runs are sent again, because these runs have missed their own turns."""
    if names:
        session.execute(_COUNT_RESENT, {"names": list(names)})


def find_waiting(session: Session) -> Sequence[str]:
    """Return the names of all limits that runs wait for, including deleted ones."""
    return session.scalars(_FIND_WAITING).all()


def awaited_by(session: Session, run_id: UUID) -> list[str]:
    """Return the name of the limit that a run waits for, in a list, or an empty list."""
    names = session.scalars(select(Run.limit).where(Run.id == run_id, run_conditions.waits_for(Wait.LIMIT)))
    return [name for name in names if name]


def read_delays(session: Session, names: Collection[str]) -> dict[str, float]:
    """Return the seconds until each of these limits must be checked again. 0 if it has room now.

    Limits that no run waits for are missing.
    """
    names = set(names).intersection(find_waiting(session))
    delays = {row.name: (row.open_at - row.now).total_seconds() for row in _read_free(session, names)}
    return dict.fromkeys(names, min(MAX_END_INTERVAL, END_INTERVAL_PER_LIMIT * len(names))) | delays


def try_lock(session: Session) -> bool:
    """Return whether this transaction may choose runs."""
    return db.try_lock(shards.coordinator(session), db.Lock.LIMITS)


def choose_runs(
    session: Session, names: Collection[str], excluded_queues: Collection[str] = ()
) -> tuple[Sequence[Any], dict[str, float]]:
    """Lock the waiting runs of some limits that may start now: by priority, then by slot.

    Return them, and the limits that other runs still wait for, with the seconds until their next check.

    Only one transaction at a time does this, because it must see all places that the previous one has occupied.
    """
    if not try_lock(session):
        return [], dict.fromkeys(names, 0.0)
    share = math.ceil(BATCH / max(1, len(names)))
    with shards.everywhere(session):
        limits = {row.name: row for row in _read_free(session, names)}
    spare = _spare_places(session, limits.values())
    places = [min(share, free_places(row, row.now), spare.get(row.name, BATCH)) for row in limits.values()]
    with_room = {name for name, count in zip(limits, places, strict=True) if count}
    delays = {name: _delay_if_full(limits.get(name)) for name in names if name not in with_room}
    if not with_room:
        return [], delays
    free = db.table_values("free", limit=limits, places=places)
    waiting = _lock_waiting(session, free | {"excluded": list(excluded_queues)})
    runs = [run for run in waiting if run.has_place]
    next_starts = [
        {"limit": name, "time": next_start(limits[name], limits[name].now, started)}
        for name, started in sorted(Counter(run.limit for run in runs).items())
        if limits[name].per_second
    ]
    if next_starts:
        session.connection().execute(_SET_NEXT_START, next_starts)
    return runs, delays | {run.limit: 0.0 for run in waiting if not run.has_place and run.limit in with_room}


def _delay_if_full(limit: Any) -> float:
    """Return the seconds until the next check of a limit without room.

    `read_delays` sees only one shard. It would find room at once, so that each beat would ask all shards without pause.
    """
    if not shards.others():
        return 0.0
    opens_in: float = (limit.open_at - limit.now).total_seconds() if limit else 0.0
    return opens_in or SHARED_END_INTERVAL


def _read_served(session: Session) -> dict[str, list[offers.Offer]]:
    """Return the queues in which runs can start, each with the offers that decide about their targets.

    Without any worker the result is empty, because then no run can block another.
    """
    app_queues = settings.load().external_queues
    digests = offers.digests_by_queue(session, db.now(session))
    if digests.keys() <= app_queues:
        return {}
    # the run of another app is always sent, so that the app reports an unknown target as a failure
    for queue in digests.keys() & app_queues:
        digests[queue].clear()
    return offers.load_by_queue(session, digests)


def _lock_waiting(session: Session, free: Mapping[str, Any]) -> Sequence[Any]:
    """Lock the first waiting runs that a worker could start. Query again without each missing target that appears."""
    served = _read_served(session)
    missing: list[str] = []
    rounds = 0
    while True:
        runs = db.execute(session, _LOCK_WAITING, {**free, "served": sorted(served), "missing": missing}).all()
        found = _find_missing(runs, served)
        if not found:
            return runs
        rounds += 1
        if rounds == MAX_MISSING_ROUNDS:
            routes = select(Run.queue, Run.target).where(run_conditions.waits_for(Wait.LIMIT))
            found |= _find_missing(session.execute(routes.where(Run.limit.in_(free["free_limit"])).distinct()), served)
        missing += found


def _find_missing(runs: Iterable[Any], served: Mapping[str, Sequence[offers.Offer]]) -> set[str]:
    """Return the queue and the target of the runs whose target no worker of their queue has."""
    return {f"{run.queue} {run.target}" for run in runs if offers.is_missing(run.target, served.get(run.queue, ()))}


def find_stranded(session: Session) -> list[RunReference]:
    """Return the runs that occupy a place in a limit, although no worker of their queue can start them.

    Runs of other apps keep their places, because these apps execute a message without a claim.
    """
    unstarted = select(Run).where(
        run_conditions.in_state(RunState.PENDING, RunState.QUEUED),
        Run.limit.is_not(None) & Run.waits_for.is_(None) & Run.finished_at.is_(None),
        Run.queue.not_in(settings.load().external_queues),
    )
    routes = session.execute(unstarted.with_only_columns(Run.queue, Run.target).distinct()).all()
    served = _read_served(session) if routes else {}
    if not served:
        return []
    blocked = [
        (queue, target) for queue, target in routes if queue not in served or offers.is_missing(target, served[queue])
    ]
    if not blocked:
        return []
    stranded = unstarted.where(tuple_(Run.queue, Run.target).in_(blocked))
    return [run_conditions.reference(run) for run in session.scalars(stranded.limit(BATCH))]


def _read_free(session: Session, names: Collection[str]) -> Sequence[Any]:
    """Return those of these limits that have free places. Other reasons may prevent a start."""
    return db.execute(session, _READ_LIMITS, {"names": list(names), "silent": nodes.unconnected_queues(session)}).all()


def free_places(limit: Any, now: datetime) -> int:
    """Return how many runs may start now. `limit` also has the number of its runs in `running` and `unstarted`."""
    if limit.next_at is None:  # the limit was deleted
        return BATCH
    if limit.paused_until is not None and limit.paused_until > now:
        return 0
    places = BATCH if limit.concurrency is None else max(0, limit.concurrency - limit.running)
    if limit.per_second is None:
        return places
    places = min(places, max(0, math.ceil(limit.per_second) - limit.unstarted))
    due_for = (now - _first_start(limit, now)).total_seconds()
    return min(places, math.floor(due_for * limit.per_second) + 1) if due_for >= 0 else 0


def _spare_places(session: Session, limits: Iterable[Any]) -> dict[str, int]:
    """Return how many runs of each limit may start without delaying due runs. Restrict only retried runs."""
    by_queue = {}
    for limit in limits:
        queue = limit.name.removeprefix(RETRY_PREFIX)
        if queue != limit.name and queue not in settings.load().external_queues:
            by_queue[queue.removesuffix(ASYNC_SUFFIX), queue.endswith(ASYNC_SUFFIX)] = limit
    if not by_queue:
        return {}
    queues, are_async = zip(*by_queue, strict=True)
    values = db.table_values("wanted", queue=queues, is_async=are_async)
    delayed = {tuple(row) for row in db.execute(session, _FIND_DELAYED, values | {"start_delay": START_DELAY})}
    processes = nodes.processes(session)
    spare = {}
    for (queue, is_async), limit in by_queue.items():
        if (queue, is_async) in delayed:
            spare[limit.name] = 0
        elif not is_async:  # half of the processes stay free, because a retried run may take long
            spare[limit.name] = max(0, max(1, processes.get(queue, 0) // 2) - limit.running)
    return spare


def next_start(limit: Any, now: datetime, started: int) -> datetime:
    """Return when `per_second` permits the next start, if so many runs start now."""
    return _first_start(limit, now) + timedelta(seconds=started / limit.per_second)


def _first_start(limit: Any, now: datetime) -> datetime:
    """Return the time of the first start that is due. All further ones follow at equal intervals."""
    first_start: datetime = max(limit.next_at, now - BURST)
    return first_start


# SQL statements, built once at import. The recursion jumps from one name to the next in the index, because DISTINCT
# would read all waiting runs.
_FIND_WAITING = text("""
    WITH RECURSIVE waiting AS (
        (SELECT "limit" AS name FROM runs WHERE waits_for = 'limit' ORDER BY "limit" LIMIT 1)
        UNION ALL
        SELECT (
            SELECT "limit" FROM runs WHERE waits_for = 'limit' AND "limit" > waiting.name ORDER BY "limit" LIMIT 1
        )
        FROM waiting
        WHERE waiting.name IS NOT NULL
    )
    SELECT name FROM waiting WHERE name IS NOT NULL
""")

# If the next start is further away than the rate requires, the rate has changed or the clock was ahead. START_DELAY is
# a margin for the clocks of other shards.
_IS_TOO_FAR = f"""(
    limits.next_at > clock_timestamp() + interval '1 s' * ceil(per_second) / per_second + {db.interval(START_DELAY)}
)"""

# A run occupies a place if it no longer waits, until its attempt has ended. Apps that are not connected report no
# starts.
_READ_LIMITS = text(f"""
    SELECT
        waiting.name, concurrency, per_second, start.next_at, paused_until, statement_timestamp() AS now, running,
        unstarted,
        greatest(
            statement_timestamp(), paused_until, CASE WHEN per_second IS NOT NULL THEN start.next_at END
        ) AS open_at
    FROM unnest(CAST(:names AS text[])) AS waiting (name)
    LEFT JOIN limits ON limits.name = waiting.name
    CROSS JOIN LATERAL (
        SELECT CASE WHEN {_IS_TOO_FAR} THEN statement_timestamp() ELSE limits.next_at END AS next_at
    ) AS start
    CROSS JOIN LATERAL (
        SELECT count(*) AS running,
            count(*) FILTER (WHERE state <> 'running' AND queue <> ALL(CAST(:silent AS text[]))) AS unstarted
        FROM runs
        WHERE "limit" = limits.name AND waits_for IS NULL AND finished_at IS NULL AND state <> 'retrying'
    ) AS occupied
    WHERE (concurrency IS NULL OR running < concurrency)
        AND (per_second IS NULL OR unstarted < per_second OR start.next_at > statement_timestamp())
""")  # noqa: S608 - constants

# All runs that were sent start now. A locked limit is skipped, because another claim or a beat is setting its time.
# The pause counts from `clock_timestamp`, because a slow statement would otherwise use it up.
_COUNT_STARTS = """
    UPDATE limits
    SET next_at = greatest(next_at, clock_timestamp() + interval '1 s' / per_second * (
        SELECT greatest(1, least(count(*), ceil(per_second))) FROM runs
        WHERE "limit" = limits.name AND waits_for IS NULL AND finished_at IS NULL AND attempt_started_at IS NULL
    ))
    WHERE name IN (SELECT name FROM limits WHERE per_second IS NOT NULL AND name = ANY({names}) FOR UPDATE SKIP LOCKED)
"""
_COUNT_RESENT = text(_COUNT_STARTS.format(names="CAST(:names AS text[])"))

# A part of the statement that claims runs, because a beat sends further runs as soon as it sees the claim. `claimed`
# must return ADMITTED_AT as `admitted_at`.
COUNT_LATE_STARTS = _COUNT_STARTS.format(
    names=f"""array(
        SELECT "limit" FROM claimed
        WHERE "limit" IS NOT NULL AND admitted_at < clock_timestamp() - {db.interval(START_DELAY)}
    )"""  # noqa: S608 - constants
)

# An HTTP call may wait for the other calls to its host, which is no reason to hold back the calls to other hosts.
_FIND_DELAYED = text("""
    SELECT wanted.*
    FROM unnest(CAST(:wanted_queue AS text[]), CAST(:wanted_is_async AS boolean[])) AS wanted (queue, is_async)
    CROSS JOIN LATERAL (
        SELECT FROM runs
        LEFT JOIN targets ON targets.name = runs.target
        WHERE state IN ('pending', 'queued') AND waits_for IS NULL AND (
                NOT starts_with(coalesce(overflow, ''), :host)
                OR overflow NOT IN (SELECT overflow FROM runs WHERE state = 'running' AND overflow IS NOT NULL)
            )
            AND runs.queue = wanted.queue
            AND coalesce(targets.is_async OR is_supervised AND target <> :command AND target !~ :project, false)
                = wanted.is_async
            AND coalesce(published_at, fired_at) < statement_timestamp() - :start_delay
        LIMIT 1
    ) AS delayed
""").bindparams(command=COMMAND, project=project_targets.START, host=HOST_PREFIX)

# For each limit, this also returns one run without a place, to find out whether more runs wait.
_LOCK_WAITING = text("""
    SELECT
        run.id, run.scheduled_for, run.queue, run.target, free."limit",
        row_number() OVER (PARTITION BY free."limit" ORDER BY priority DESC, scheduled_for) <= places AS has_place
    FROM unnest(CAST(:free_limit AS text[]), CAST(:free_places AS integer[])) AS free ("limit", places)
    CROSS JOIN LATERAL (
        SELECT id, scheduled_for, queue, target, priority FROM runs
        WHERE "limit" = free."limit" AND waits_for = 'limit'
            AND (queue = ANY(CAST(:served AS text[])) OR cardinality(CAST(:served AS text[])) = 0)
            AND queue <> ALL(CAST(:excluded AS text[]))
            AND queue || ' ' || target <> ALL(CAST(:missing AS text[]))
        ORDER BY priority DESC, scheduled_for
        LIMIT free.places + 1
        FOR UPDATE SKIP LOCKED
    ) AS run
""")

# Executed for one limit after the other, in the order of names, so that this cannot deadlock with failing runs that
# pause several limits. A claim may have set a later time since the limit was read.
_SET_NEXT_START = text(f"""
    UPDATE limits SET next_at = greatest(:time, CASE WHEN NOT {_IS_TOO_FAR} THEN next_at END) WHERE name = :limit
""")  # noqa: S608 - constants
