"""While a queue has no workers, `catchup: latest` keeps the newest run of a task instead of the oldest."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import CLAIMABLE, Catchup, Reason
from app.messages import SYSTEM_PREFIX
from app.models import Run, TaskLike
from app.monitoring import canary_runs, nodes
from app.runs import expiry

MIN_ABSENCE = timedelta(minutes=5)
"""After a shorter absence, such as a reboot, no waiting run is replaced."""

NOTE = "Only the newest run waits for a worker."


def skip_older(session: Session, now: datetime, locked: Sequence[TaskLike]) -> bool:
    """Skip the waiting runs of tasks with `overlap: skip` and a due slot. Return whether there were any."""
    tasks = [task for task in locked if task.catchup_policy == Catchup.LATEST and task.max_runs is None]
    tasks = [task for task in tasks if not task.target.startswith(SYSTEM_PREFIX)]  # all canary runs do the same
    queues = {task.queue for task in tasks} - settings.load().external_queues
    if not queues:
        return False
    since = now - MIN_ABSENCE
    unserved = queues - nodes.processes(session).keys()
    unserved = {queue for queue in unserved if not canary_runs.has_run(session, queue, since)}
    task_ids = [task.id for task in tasks if task.queue in unserved]
    if not task_ids:
        return False
    is_unclaimed = Run.finished_at.is_(None) & Run.state.in_(CLAIMABLE)
    db.lock_rows(session, Run, Run.task_id.in_(task_ids), is_unclaimed)
    skipped = db.execute(session, _SKIP_OLDER, db.table_values("wanted", id=task_ids) | {"since": since}).all()
    expiry.report_skipped(session, skipped, Reason.MISSED, NOTE)
    return bool(skipped)


# A queue that has never had a worker has no canary, so its absence counts from the creation of the task. This races
# with the claim of a worker that returns. The UPDATE checks the locked row again, so a claimed run stays.
_SKIP_OLDER = text(f"""
    UPDATE runs SET state = 'skipped', reason = 'missed', waits_for = NULL, finished_at = statement_timestamp()
    FROM unnest(CAST(:wanted_id AS uuid[])) AS wanted (id)
    JOIN tasks ON tasks.id = wanted.id AND created_at < :since AND predecessor_id IS NULL
    WHERE task_id BETWEEN wanted.id AND wanted.id AND finished_at IS NULL
        AND CASE WHEN started_at IS NULL THEN runs.state IN ('pending', 'queued') END
        AND trigger = 'schedule' AND runs.queue = tasks.queue AND waits_for IS DISTINCT FROM 'resume'
        AND NOT {run_conditions.IS_MANUAL_RETRY}
    RETURNING runs.id, task_id, scheduled_for, attempt, runs.queue, waits_for
""")  # noqa: S608 - constants
