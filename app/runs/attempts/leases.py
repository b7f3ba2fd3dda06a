"""Leases of attempts: how long a silent worker keeps them.

A worker sends one heartbeat for all its attempts, so waiting calls cause no writes. The silence that an attempt
survives grows with its age, up to PUNCTUAL_LOST_AFTER. A run that was just claimed may not have started, and must be
rescued in time. For a run that has worked for long, a needless repetition costs more than a late one.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import func, select, text, update
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import Reason, RunState
from app.messages import RunReference
from app.models import Run
from app.runs.attempts import failures, policy

MIN_LEASE = timedelta(seconds=3)
"""Silence after which an attempt that was just claimed is lost."""

LEASE_GROWTH = 2
"""Seconds by which the lease of an attempt grows for each second of its age."""

RENEW_INTERVAL = 0.5
"""Seconds between two heartbeats of a worker."""

MAX_STOP_DELAY = 3.0
"""Seconds that the next attempt waits at most, so that a living worker can first stop the lost one."""

BATCH = 500

HOST = "split_part(runs.worker, '@', 2)"
"""The SQL for the machine or container of a run's worker."""

MAY_OUTLAST_LEASE = f"""(
    runs."limit" IS NULL AND runs.cancel_reason IS NULL
    AND (SELECT NOT is_removed FROM machines WHERE machines.name = {HOST}) IS TRUE
)"""  # noqa: S608 - a constant
"""The SQL condition that a run is on a joined machine, and that neither a limit nor a cancellation waits for its end.

Until its timeout, `cut_lines` decides whether its attempt is lost.
"""


class Verdict(StrEnum):
    """The answer to a renewal."""

    KEEP = "keep"
    CANCEL = "cancel"
    """Interrupt the target, and finish the attempt."""
    LOST = "lost"
    """Stop the target and its child processes, because another attempt or run may start at any moment."""


class Rescue(NamedTuple):
    """The result of `rescue_lost`."""

    retried: int
    failed: int
    by_worker: dict[str, list[RunReference]]
    """The lost attempts of Punctual's own workers, which may still execute them."""


@db.relayed
def renew(worker: str, references: Sequence[RunReference]) -> dict[RunReference, Verdict]:
    """Renew all leases of a worker, and return the verdicts about these attempts. Waits for no lock of a run."""
    _HEARTBEAT({"worker": worker})
    return _read_verdicts(references, worker)


def lock_reported(session: Session, references: Collection[RunReference]) -> None:
    """Lock these runs in the order of their ids, so that two transactions with reports about them cannot deadlock."""
    if references:
        db.execute(session, _LOCK_REPORTED, run_conditions.attempts_values(list(references)))


def renew_reported(
    session: Session, references: Sequence[RunReference], lease: timedelta
) -> dict[RunReference, Verdict]:
    """Renew the leases of attempts that another app holds, started or not. Return the verdicts about them."""
    values = run_conditions.attempts_values(references)
    is_held = run_conditions.is_in_with_state(run_conditions.attempts_table(), {RunState.QUEUED, RunState.RUNNING})
    is_external = Run.queue.in_(settings.load().external_queues)
    # a late heartbeat must not shorten the lease of an attempt whose next message waits in a queue
    longer = {name: func.greatest(getattr(Run, name), until) for name, until in reported_values(lease).items()}
    db.execute(session, update(Run).where(is_held, is_external).values(longer), values)
    return _read_verdicts(references, None, session)


def reported_values(lease: timedelta) -> dict[str, Any]:
    """Return the column values for a lease of another app. `IS_HELD_BY_APP` reads `app_holds_until`."""
    until = func.statement_timestamp() + lease
    return {"lease_until": until, "app_holds_until": until - MIN_LEASE}


def _read_verdicts(
    references: Sequence[RunReference], worker: str | None, session: Session | None = None
) -> dict[RunReference, Verdict]:
    values = run_conditions.attempts_values(references, position=range(len(references)))
    rows = _READ_VERDICTS(values | {"worker": worker}, session)
    return dict.fromkeys(references, Verdict.KEEP) | {references[row[0]]: Verdict(row[1]) for row in rows}


def held_by(session: Session, worker: str) -> set[RunReference]:
    """Return the attempts that only the heartbeats of this worker keep alive."""
    query = select(Run.id, Run.task_id, Run.scheduled_for, Run.attempt).where(
        run_conditions.in_state(RunState.RUNNING), Run.worker == worker, Run.lease_until < func.statement_timestamp()
    )
    return {run_conditions.reference(run) for run in session.execute(query)}


def rescue_lost(
    session: Session,
    contact: timedelta,
    excluded_queues: Collection[str] = (),
    earlier: Sequence[tuple[datetime, datetime]] = (),
    abandoned: Collection[UUID] = (),
) -> Rescue:
    """End the attempts whose leases have expired, except in the `excluded_queues`.

    `contact` is for how long PostgreSQL has been available, and `earlier` has the start and end of such periods before
    that. A silence at any other time is not the fault of a worker. A run that may outlast its lease is lost only if it
    is `abandoned`, or at its timeout.
    """
    # Leases expire and are renewed while `abandoned` is computed. So it lists the runs to end, not those to keep, and
    # their leases are checked again.
    query = text(f"""
        SELECT id, task_id, scheduled_for, attempt, queue, runs.worker, lease {expired_runs()}
            AND queue <> ALL(CAST(:excluded AS text[]))
            AND (
                ({MAY_OUTLAST_LEASE} AND statement_timestamp() < coalesce(attempt_started_at, lease_until) + time_limit)
                    IS NOT TRUE
                OR id = ANY(CAST(:abandoned AS uuid[]))
            )
            AND lease < :contact + (
                SELECT coalesce(sum(until - greatest(since, seen_at, lease_until)), '0')
                FROM unnest(CAST(:starts AS timestamptz[]), CAST(:ends AS timestamptz[])) AS periods (since, until)
                WHERE until > greatest(seen_at, lease_until)
            )
        LIMIT {BATCH} FOR UPDATE OF runs SKIP LOCKED
    """)  # noqa: S608 - constants
    lost, by_worker = [], defaultdict(list)
    periods = {"starts": [start for start, _ in earlier], "ends": [end for _, end in earlier]}
    values = {"contact": contact, "excluded": list(excluded_queues), "abandoned": list(abandoned)}
    for run in session.execute(query, values | periods):
        reference = run_conditions.reference(run)
        # young attempts are repeated at once, because they may not have started and are already seconds late
        delay = min(MAX_STOP_DELAY, (run.lease - MIN_LEASE) // MIN_LEASE)
        lost.append(policy.Failure(reference=reference, reason=Reason.LOST, error=policy.LOST_ERROR, retry_after=delay))
        if run.queue not in settings.load().external_queues:
            by_worker[run.worker].append(reference)
    states = list(failures.fail_all(session, lost).values())
    return Rescue(states.count(RunState.RETRYING), states.count(RunState.FAILED), by_worker)


def expired_runs() -> str:
    """Return the FROM and WHERE clauses for running runs whose leases have expired. The column `lease` is the length.

    After the clock was set back, a start in the future hides the age of an attempt, which then gets the longest lease.
    A heartbeat from the future is the last one before that jump, and proves nothing. But an idle worker sends none, so
    a run that it has just claimed keeps its first lease.
    """
    shortest, longest = map(db.interval, (MIN_LEASE, timedelta(seconds=settings.load().PUNCTUAL_LOST_AFTER)))
    future = f"clock_timestamp() + {shortest}"
    return f"""
        FROM runs
        LEFT JOIN heartbeats ON heartbeats.worker = runs.worker,
        LATERAL (
            SELECT CASE
                WHEN attempt_started_at > {future} AND seen_at < attempt_started_at THEN {longest}
                ELSE least({longest}, {shortest} + {LEASE_GROWTH} * greatest(seen_at - attempt_started_at, '0'))
            END AS lease
        ) AS length
        WHERE state = 'running' AND (
            greatest(lease_until, seen_at + lease) < statement_timestamp()
            OR seen_at > {future} AND lease_until NOT BETWEEN statement_timestamp() AND {future} + {shortest}
        )
    """


# Rows that another worker is deleting are skipped, so that no heartbeat waits for another.
_HEARTBEAT = db.DriverStatement(
    text("""
        WITH gone AS (
            DELETE FROM heartbeats WHERE worker IN (
                SELECT worker FROM heartbeats WHERE seen_at < now() - interval '1 day' AND worker <> :worker
                FOR UPDATE SKIP LOCKED
            )
        )
        INSERT INTO heartbeats (worker, seen_at) VALUES (:worker, clock_timestamp())
        ON CONFLICT (worker) DO UPDATE SET seen_at = excluded.seen_at
        RETURNING seen_at
    """)
)

# An attempt that has just been finished may still be listed, and is kept. After a failover that lost the claim, the
# same attempt has no worker or another one. Other apps name no worker, because they also hold unstarted runs.
_READ_VERDICTS = db.DriverStatement(
    text(f"""
        SELECT position, verdict
        FROM unnest({run_conditions.ATTEMPT_ARRAYS}, CAST(:wanted_position AS integer[]))
            AS wanted (id, slot, attempt, position)
        LEFT JOIN runs ON runs.id = wanted.id AND scheduled_for = slot,
        LATERAL (
            SELECT CASE
                WHEN runs.attempt IS DISTINCT FROM wanted.attempt OR state = 'cancelled' THEN 'lost'
                WHEN worker IS DISTINCT FROM coalesce(CAST(:worker AS text), worker) THEN 'lost'
                WHEN state IN ('retrying', 'failed') AND coalesce(reason, 'lost') IN ('lost', 'timeout') THEN 'lost'
                WHEN cancel_reason IS NOT NULL THEN 'cancel'
            END AS verdict
        ) AS decided
        WHERE verdict IS NOT NULL
    """)  # noqa: S608 - constants
)

# The lateral subquery looks up one run after the other, by its key.
_LOCK_REPORTED = text(f"""
    SELECT FROM unnest({run_conditions.ATTEMPT_ARRAYS}) AS wanted (id, slot, attempt),
        LATERAL (SELECT FROM runs WHERE runs.id = wanted.id AND scheduled_for = slot FOR UPDATE) AS locked
""")  # noqa: S608 - a constant
