"""Ends attempts that their workers have failed to end.

A heartbeat proves only that a worker's main process lives. So each claim also records the attempt's `time_limit`, and
the beats compare it with the attempt's age. The next heartbeat learns that the attempt has ended, and stops it.
"""

from collections.abc import Collection
from datetime import datetime, timedelta

from sqlalchemy import Interval, func, literal_column, select, text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.enums import Reason, RunState
from app.models import Run
from app.runs.attempts import failures, leases, policy

GRACE = timedelta(seconds=30)
"""Time after the timeout in which a worker must stop the attempt and record its outcome."""

ERROR = {
    "type": "TimeoutOverrun",
    "message": f"Its worker had not ended it {GRACE.total_seconds():g} s after its timeout. Check that worker's log.",
    "traceback": None,
}

_LATEST_END = Run.attempt_started_at + Run.time_limit + literal_column(db.interval(GRACE), Interval())
IS_OVERRUN = run_conditions.in_state(RunState.RUNNING) & (func.statement_timestamp() > _LATEST_END)

# This races with `rescue_lost`, which must win: only a lost attempt is repeated without counting as a retry.
_IS_NOT_CUT_OFF = text(f"""(
    {leases.MAY_OUTLAST_LEASE} IS NOT TRUE OR EXISTS (
        SELECT FROM heartbeats
        WHERE worker = runs.worker AND seen_at > statement_timestamp() - {db.interval(leases.MIN_LEASE)}
    )
)""")


def end_overrun(session: Session, excluded_queues: Collection[str] = (), now: datetime | None = None) -> int:
    """End a batch of attempts that were overrun at `now`, except in the `excluded_queues`. Return their number."""
    query = (
        select(Run.id, Run.task_id, Run.scheduled_for, Run.attempt)
        .where(IS_OVERRUN, (now or func.statement_timestamp()) > _LATEST_END, Run.queue.not_in(excluded_queues))
        .where(_IS_NOT_CUT_OFF)
        .limit(leases.BATCH)
        .with_for_update(skip_locked=True)
    )
    overrun = [
        policy.Failure(reference=run_conditions.reference(run), reason=Reason.TIMEOUT, error=ERROR)
        for run in session.execute(query)
    ]
    return len(failures.fail_all(session, overrun))
