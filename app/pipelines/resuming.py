"""Retries a wait that has timed out, once its tasks are up to date.

A person must retry the waits of earlier periods, see `timed_out`.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.dispatch.planning import MICROSECOND
from app.enums import TaskState
from app.messages import RunReference
from app.pipelines import awaited, graph, polling, reading, times
from app.pipelines.rows import (
    FailedWaitRow,
    RunRow,
    TaskRow,
)
from app.runs import attempts
from app.schedules import timezones

BATCH = 200

MAX_AGE = timedelta(days=1)
"""The length of a period if the chain of a wait has no series of slots."""


def resume_repaired(after: UUID | None) -> tuple[int, UUID | None]:
    """Check the next failed waits of this shard, and retry the waits repaired in time. May raise Unavailable.

    Return their number, and the task to continue after, or None at the end.
    """
    with db.statement() as session:
        failed = session.execute(_LAST_FAILED, {"after": after or UUID(int=0)}).all()
    return _resume(failed) if failed else 0, failed[-1].task_id if len(failed) == BATCH else None


def _resume(failed: Sequence[FailedWaitRow]) -> int:
    with db.transaction() as session:
        keys = {key for run in failed for key in (str(run.task_id), *awaited.keys_of(run.wait_kwargs))}
        tasks, now = awaited.find(partial(reading.ask_each, session), keys), db.now(session)
    runs = [run for run in failed if may_resume(tasks, tasks.by_id.get(run.task_id), run, now)]
    waits = polling.poll([polling.Wait.of(run.task_id, run.id, run.scheduled_for, run.wait_kwargs) for run in runs])
    runs = [run for run, wait in zip(runs, waits, strict=True) if not wait.missing]
    if not runs:
        return 0
    with db.transaction() as session:
        replaced = _find_restarted(session, tasks, runs) | _find_continued(session, tasks, runs)
        references = [
            RunReference(task=run.task_id, run=run.id, slot=run.scheduled_for, attempt=run.attempt)
            for run in runs
            if run.task_id not in replaced
        ]
        return attempts.resume(session, db.now(session), references)


def may_resume(tasks: awaited.Tasks, wait: TaskRow | None, run: RunRow, now: datetime) -> bool:
    """Return whether Punctual would retry a failed run of a wait. It does so once, because a repair lasts."""
    if wait is None or wait.state != TaskState.ACTIVE or run.was_resumed or run.has_arguments:
        return False
    if wait.expires is not None and now > (run.due_at or run.scheduled_for) + wait.expires:
        return False
    inputs = [tasks.get(key, awaited.Scope.of_task(wait)) for key in awaited.keys_of(wait.wait_kwargs)]
    # otherwise Tuesday's heartbeat would repair Monday's check, and be missing for Tuesday's
    if not inputs or not all(task and times.recurs(tasks.first_of(task)) for task in inputs):
        return False
    own = tasks.first_of(wait)
    with suppress(*times.SCHEDULE_ERRORS):
        time = times.time_of(run, own)
        return now < (times.period_end(own, time) if times.has_series(own) else time + MAX_AGE)
    return False


def _find_restarted(session: Session, tasks: awaited.Tasks, runs: Collection[FailedWaitRow]) -> set[UUID]:
    """Return the waits whose chains have a later slot, or a manual run that is on its way to them."""
    questions = {}
    for run in runs:
        chain = tasks.chain_of(tasks.by_id[run.task_id])
        questions[run.id] = [(task.id, run.scheduled_for + MICROSECOND, timezones.MAX_TIME) for task in chain]
    ask = partial(reading.ask_shard, session)
    found = reading.read_each(ask, reading.ALL_RUNS_BETWEEN, {each for own in questions.values() for each in own})
    restarted = set()
    for run in runs:
        # a repeat of an earlier period has a later slot too
        later = [each for question in questions[run.id] for each in found[question] if _planned(each) >= _planned(run)]
        stopped = {each.scheduled_for for each in later if each.finished_at and not each.is_done}
        if any(each.scheduled_for not in stopped or not times.is_manual(each.scheduled_for) for each in later):
            restarted.add(run.task_id)
    return restarted


def _planned(run: RunRow) -> datetime:
    return run.planned_for or run.scheduled_for


def _find_continued(session: Session, tasks: awaited.Tasks, runs: Sequence[FailedWaitRow]) -> set[UUID]:
    """Return the waits that have a downstream task with a run in their period."""
    starts = []
    for run in runs:
        own = tasks.first_of(tasks.by_id[run.task_id])
        starts.append(min(times.period_start(own, times.time_of(run, own)), _planned(run)))
    values = {"ids": [run.task_id for run in runs], "starts": starts}
    answers = reading.ask_each(session, lambda each: db.execute(each, _CONTINUED, values).scalars().all())
    return {task_id for task_ids in answers for task_id in task_ids}


# A repeat of an earlier period has the newest slot, but is not the last run.
_IS_CURRENT = """NOT EXISTS (
    SELECT FROM public.runs AS other
    WHERE other.task_id = waits.id AND other.scheduled_for BETWEEN runs.planned_for AND runs.scheduled_for
        AND coalesce(other.planned_for, other.scheduled_for) > runs.planned_for
)"""

_LAST_FAILED = text(f"""
    WITH RECURSIVE {graph.WAITS}
    SELECT waits.id AS task_id, waits.kwargs AS wait_kwargs, run.*
    FROM (SELECT * FROM waits WHERE state = 'active' AND id > :after ORDER BY id OFFSET 0) AS waits, LATERAL (
        SELECT {reading.COLUMNS} FROM public.runs WHERE task_id = waits.id
            AND (planned_for IS NULL OR scheduled_for = date_trunc('milliseconds', scheduled_for) OR {_IS_CURRENT})
        ORDER BY scheduled_for DESC LIMIT 1
    ) AS run
    WHERE run.state = 'failed'
    ORDER BY waits.id LIMIT {BATCH}
""")  # noqa: S608 - constants

# A run with other arguments counts only if it repeats a run of this period.
_CONTINUED = text(f"""
    SELECT wait FROM unnest(CAST(:ids AS uuid[]), CAST(:starts AS timestamptz[])) AS wanted (wait, start), LATERAL (
        SELECT id FROM public.tasks
        WHERE predecessor_id = wait AND state IN ('active', 'paused') AND schedule ->> 'on' = 'succeeded' OFFSET 0
    ) AS follower, LATERAL (
        SELECT FROM public.runs
        WHERE task_id = follower.id AND scheduled_for >= start AND (finished_at IS NULL OR {run_conditions.IS_DONE})
            AND coalesce(planned_for, CASE WHEN kwargs IS NULL THEN scheduled_for END) >= start
        LIMIT 1
    ) AS run
""")  # noqa: S608 - a constant
