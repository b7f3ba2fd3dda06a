"""Gives the runs of a burst their places in a limit while they are fired, if the limit has room for all of them.

Otherwise each run would be recorded as waiting, and then be chosen, reserved and marked as queued: three more writes.
"""

import time
from collections import Counter
from collections.abc import Sequence

from sqlalchemy import DateTime, Uuid, update
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.enums import RunState, Wait
from app.models import Run
from app.monitoring import nodes
from app.runs import limits
from app.runs.transitions import NewRun

MIN_RUNS = 20
"""For fewer runs of a limit, the checks cost more than they save."""

LOCK_TRIES = 20

LOCK_INTERVAL = 0.01
"""Seconds between two tries to get the lock of the limits. A beat that hangs with it must not stop the others."""


def admit(session: Session, planned: Sequence[NewRun]) -> list[NewRun]:
    """Return the runs, and mark those whose limit has room. Record them, and call `confirm` just before the commit."""
    limited = [run for run in planned if run.task.limit is not None and not run.held and not run.skipped]
    if len(limited) < MIN_RUNS or shards.are_used():  # firing must never wait for another shard
        return list(planned)
    # as in `limits.choose_runs`, a run that no worker can start gets no place
    queues = set(nodes.processes(session)).difference(settings.load().external_queues)
    missing_targets = nodes.missing_targets(session)
    counts = Counter(str(run.task.limit) for run in limited)
    roomy = limits.find_roomy(session, {name: count for name, count in counts.items() if count >= MIN_RUNS})
    admitted = {
        run.id
        for run in limited
        if run.task.limit in roomy and run.task.queue in queues and run.task.target not in missing_targets
    }
    return [run._replace(admitted=True) if run.id in admitted else run for run in planned]


def confirm(session: Session, recorded: Sequence[NewRun]) -> list[NewRun]:
    """Return the runs. If a limit no longer has room for its admitted runs, let these wait after all.

    Another beat may have given away places since `admit`. It does so under the same lock, which lasts until its commit.
    So the count here includes its runs, or its count includes these.
    """
    names = {str(run.task.limit) for run in recorded if run.admitted}
    if not names:
        return list(recorded)
    roomy = limits.find_roomy(session, dict.fromkeys(names, 0)) if _lock(session) else set()
    refused = {run.id: run.slot for run in recorded if run.admitted and run.task.limit not in roomy}
    if refused:
        db.execute(session, _WAIT, db.table_values("refused", id=refused, slot=refused.values()))
    return [run._replace(admitted=False) if run.id in refused else run for run in recorded]


def _lock(session: Session) -> bool:
    for _ in range(LOCK_TRIES):
        if db.try_lock(session, db.Lock.LIMITS):
            return True
        time.sleep(LOCK_INTERVAL)
    return False


_refused = db.parameter_table("refused", id=Uuid(), slot=DateTime(timezone=True))
_WAIT = (
    update(Run)
    .where(Run.id == _refused.c.id, Run.scheduled_for == _refused.c.slot)
    .values(state=RunState.PENDING, waits_for=Wait.LIMIT, published_at=None)
)
