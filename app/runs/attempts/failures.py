"""Failed, lost and requeued attempts: retry the run or end it, as `policy` decides.

Each change first locks the row of the run, and applies only to the attempt that it names. If a worker reports a run
that was rescued in the meantime, the run has a new attempt number, and the report changes nothing.
"""

import json
import logging
import random
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import DateTime, Interval, Text, case, cast, func, null, select, text, update
from sqlalchemy.dialects.postgresql import JSONB, insert
from sqlalchemy.orm import Session

from app import db, errors, settings
from app.access import audit_log
from app.db import run_conditions
from app.enums import OPEN, Action, IncidentKind, Reason, RunState, TaskState
from app.messages import BUILT_IN_TARGETS, MAX_APP_ABSENCE, SYSTEM_PREFIX, UPSTREAM_WAIT, RunReference
from app.models import Attempt, Run, Task
from app.monitoring import causes, incidents
from app.monitoring.incidents import Problem
from app.monitoring.statistics import rollups
from app.runs import events, limits, manual_retries, pausing, streaks
from app.runs.attempts import policy
from app.runs.attempts.policy import Decision, Facts, Failure

REQUEUED_ERROR = policy.LOST_ERROR | {"message": "Its worker was stopped, and “Repeats after a crash” is 0."}

log = logging.getLogger(__name__)


def fail_all(
    session: Session,
    failures: Sequence[Failure],
    states: Collection[RunState] = (RunState.RUNNING,),
) -> dict[RunReference, RunState]:
    """Record failed attempts of runs in these states.

    Return the new states of the runs, without attempts that had ended or were superseded.
    """
    if not failures:
        return {}
    unique = list({each.reference: each for each in failures}.values())  # a run can be in two messages
    decided = [
        _Decided(failure, facts, policy.decide(failure, facts, random.random()))  # noqa: S311 - guards nothing
        for failure, facts in _lock(session, unique)
        if facts.state in states and failure.worker in (None, facts.worker)
    ]
    if not decided:
        return {}
    _apply(session, decided)
    archive(session, [each.failure.reference for each in decided if each.decision.state == RunState.RETRYING])
    failed = [each for each in decided if each.decision.state == RunState.FAILED]
    _report_failures(session, [each.failure for each in failed], {each.facts.id: each.facts for each in failed})
    _pause_limits(session, [(each.facts.limit, each.failure) for each in decided])
    return {each.failure.reference: each.decision.state for each in decided}


class _Decided(NamedTuple):
    failure: Failure
    facts: Facts
    decision: Decision


def _lock(session: Session, failures: Sequence[Failure]) -> list[tuple[Failure, Facts]]:
    """Lock the runs. A run that was rescued in the meantime has another attempt number and is not found."""
    if len(failures) > 1:
        db.join_by_key(session)
    values = run_conditions.attempts_values([each.reference for each in failures], position=range(len(failures)))
    values["pausable"] = [each.reference.task for each in failures if not each.is_requeued]
    names = {"external_queues": list(settings.load().external_queues), "built_in": list(BUILT_IN_TARGETS)}
    return [(failures[row[0]], Facts._make(row[1:])) for row in db.execute(session, _LOCK_RUNS, values | names).all()]


def retry(session: Session, now: datetime, run_id: UUID, *, tag: str | None = None) -> Run:
    """Retry a run under the same id, if it has failed, was cancelled or had nothing to do.

    Raise NotFound, PreconditionFailed if the run no longer matches `tag`, or Conflict if it cannot be retried.
    """
    row = session.execute(
        select(Run, Task.state).join(Task, Task.id == Run.task_id).where(Run.id == run_id).with_for_update(of=Run)
    ).one_or_none()
    if row is None:
        raise errors.NotFound("There is no such run.")
    run: Run = row[0]
    run_conditions.require_tag(run, tag)
    if run.retried_at and not run.is_manual_retry and run.state in {RunState.SUCCEEDED, *OPEN}:
        return run  # `resume` was faster
    if run.state not in {RunState.FAILED, RunState.CANCELLED} and not run.had_nothing_to_do:
        raise errors.Conflict(f"Only failed, cancelled and skipped runs can be retried; this one is {run.state}.")
    if row[1] == TaskState.DELETED:
        raise errors.Conflict("The task of this run was deleted, so the run cannot be retried.")
    archive(session, [run_conditions.reference(run)])
    values = _retry_values(now) | {"retry_respects_overlap": False}
    if run.state == RunState.CANCELLED and run.started_at is None:
        values["due_at"] = now  # otherwise its first start would count as late
    with audit_log.log_changes(session, now, Action.RETRY, [run]):
        session.execute(update(Run).where(*run_conditions.is_attempt(run_conditions.reference(run))).values(values))
        rollups.reopen(session, [run.scheduled_for])  # the rollup of its minute may have been closed
        session.refresh(run)
    return run


def resume(session: Session, now: datetime, references: Sequence[RunReference]) -> int:
    """Retry failed waits on Punctual's own behalf, unless they have changed. Return their number."""
    is_failed = run_conditions.is_in_with_state(_ended, {RunState.FAILED})
    failed = select(Run.id, Run.task_id, Run.scheduled_for, Run.attempt).join_from(_ended, Run, is_failed)
    locked = failed.with_for_update(of=Run, skip_locked=True)
    runs = db.execute(session, locked, run_conditions.attempts_values(references)).all()
    if references := [run_conditions.reference(run) for run in runs]:
        archive(session, references)
        statement = update(Run).where(is_failed).values(_retry_values(now) | {"retry_respects_overlap": None})
        db.execute(session, statement, run_conditions.attempts_values(references))
        rollups.reopen(session, [reference.slot for reference in references])
    return len(references)


def _retry_values(now: datetime) -> dict[str, Any]:
    # without a priority, the run no longer counts as retried together with others
    values: dict[str, Any] = dict.fromkeys(("priority", "finished_at", "expires_at", "cancel_reason"))
    values |= {"state": RunState.RETRYING, "retry_at": func.statement_timestamp()}
    return values | {"retried_at": now, "before_retry": text(manual_retries.SNAPSHOT)}


def requeue(
    session: Session,
    references: Sequence[RunReference],
    worker: str | None = None,
    states: Collection[RunState] = (RunState.RUNNING,),
    delay: float = 0.0,
) -> int:
    """End attempts through no fault of their tasks, see `fail_all`. Return their number.

    Each run gets another attempt after `delay` seconds, which does not count as a retry.
    """
    requeued = [
        Failure(
            reference=each, reason=Reason.LOST, error=REQUEUED_ERROR, worker=worker, retry_after=delay, is_requeued=True
        )
        for each in references
    ]
    return len(fail_all(session, requeued, states))


def _apply(session: Session, decided: Sequence[_Decided]) -> None:
    """Move the runs to their next states with one statement."""
    values = run_conditions.attempts_values(
        [each.failure.reference for each in decided],
        state=(each.decision.state for each in decided),
        reason=(each.decision.reason for each in decided),
        delay=(each.decision.delay for each in decided),
        error=(
            None if failure.is_requeued and decision.reason != Reason.LOST else json.dumps(failure.error)
            for failure, _, decision in decided
        ),
        started_at=(each.failure.started_at for each in decided),
    )
    db.execute(session, _RECORD_FAILURES, values)
    by_decision: dict[tuple[RunState, Reason], list[RunReference]] = defaultdict(list)
    for failure, _, decision in decided:
        if decision.reason is not None:
            by_decision[decision.state, decision.reason].append(failure.reference)
    for (state, reason), references in by_decision.items():
        events.report_after(session, references, state, reason)


def report_ended(session: Session, failures: Sequence[Failure]) -> None:
    """Count and report runs that have ended with the failure of a past attempt."""
    if not failures:
        return
    for failure in failures:
        events.report_after(session, [failure.reference], RunState.FAILED, failure.reason)
    _report_failures(session, failures, {facts.id: facts for _, facts in _lock(session, failures)})


def _report_failures(session: Session, failures: Sequence[Failure], tasks: Mapping[UUID, Facts]) -> None:
    """Report failed runs as incidents, and pause tasks with `pause_after_failures`."""
    by_task: dict[UUID, list[Failure]] = defaultdict(list)
    for failure in failures:
        reference = failure.reference
        # a notification about this failure could fail in the same way
        if tasks[reference.run].target.startswith(SYSTEM_PREFIX):
            name = tasks[reference.run].task_name
            log.error("run %s of system task %s failed, no attempts left", reference.run, name)
        else:
            by_task[reference.task].append(failure)
    # always in the same order, so that two transactions that report or pause the same tasks cannot deadlock
    problems = [_problem(by_task[task_id]) for task_id in sorted(by_task)]
    after_calls = incidents.report(session, IncidentKind.FAILED, problems)
    streaks.hold_or_release(session, problems, after_calls)
    may_pause = []
    for of_task in by_task.values():
        last = max((each.reference for each in of_task), key=lambda reference: reference.slot)
        if tasks[last.run].pause_after_failures is not None:
            may_pause.append(last)
    pausing.pause_if_failing(session, *may_pause)


def _problem(failures: Sequence[Failure]) -> Problem:
    first, last = (choose(failures, key=lambda failure: failure.reference.slot) for choose in (min, max))
    return Problem(
        task_id=first.reference.task,
        run_id=last.reference.run,
        slot=first.reference.slot,
        last_slot=last.reference.slot,
        count=len(failures),
        cause=causes.of_failure(last.error),
    )


def _pause_limits(session: Session, failures: Iterable[tuple[str | None, Failure]]) -> None:
    """Pause the limits of the runs whose receivers asked for it.

    Limits of runs that were retried together are not paused, because these runs have different receivers.
    """
    pauses: dict[str, float] = {}
    for limit, failure in failures:
        if limit is None or limit.startswith(limits.RETRY_PREFIX):
            continue
        if failure.reason == Reason.BUSY and failure.retry_after is not None:
            pauses[limit] = max(failure.retry_after, pauses.get(limit, 0.0))
    for limit in sorted(pauses):  # always in the same order, so that two transactions cannot deadlock
        limits.pause(session, limit, pauses[limit])


def archive(session: Session, references: Sequence[RunReference]) -> None:
    """Copy attempts that have ended to `attempts` before the next ones begin."""
    if references:
        db.execute(session, _ARCHIVE_ATTEMPTS, run_conditions.attempts_values(references))


# SQL statements, built once at import. After the position, the columns are those of `Facts`. The silence of an app that
# is not connected proves no crash. Built-in targets avoid batches only because they may be slow. A wait for other
# tasks has no effect and keeps its deadline, so each of its attempts may be lost.
_LOCK_RUNS = text(f"""
    SELECT position, runs.id, runs.state, runs.worker, cancel_reason, runs."limit",
        attempt_started_at IS NOT NULL OR is_external, tasks.state, tasks.name, tasks.target, tasks.max_attempts,
        celery_retries AND max_lost IS DISTINCT FROM 0, CASE
            WHEN runs.target = '{UPSTREAM_WAIT}' AND wait_scope IS NOT NULL THEN runs.attempt
            WHEN max_lost IS NOT NULL THEN max_lost
            WHEN is_external AND (last_seen_at > now() - {db.interval(MAX_APP_ABSENCE)}) IS NOT TRUE THEN 0
            WHEN NOT is_batchable AND runs.target <> ALL(CAST(:built_in AS text[])) THEN 0
            ELSE {policy.DEFAULT_MAX_LOST}
        END,
        backoff, backoff_max, backoff_jitter, pause_after_failures, past.interrupted - past.lost, past.lost
    FROM unnest({run_conditions.ATTEMPT_ARRAYS}, CAST(:wanted_position AS integer[]))
        AS wanted (id, slot, attempt, position)
    JOIN runs ON runs.id = wanted.id AND scheduled_for = slot AND runs.attempt = wanted.attempt
    JOIN tasks ON tasks.id = task_id
    LEFT JOIN targets ON targets.name = runs.target,
    LATERAL (SELECT runs.queue = ANY(CAST(:external_queues AS text[])) AS is_external) AS kind,
    LATERAL (
        SELECT count(*) AS interrupted,
            count(*) FILTER (WHERE outcome = 'lost' AND (attempts.started_at IS NOT NULL OR is_external)) AS lost
        FROM attempts
        WHERE wanted.attempt > 1 AND run_id = wanted.id AND attempts.scheduled_for = slot
            AND outcome IN ('requeued', 'busy', 'lost', 'cancelled', 'nothing_to_do')
    ) AS past
    WHERE ( -- always true. It locks the tasks that `pausing` may need, because tasks are locked before runs
        SELECT count(*) FROM (
            SELECT FROM tasks WHERE id = ANY (CAST(:pausable AS uuid[])) AND pause_after_failures IS NOT NULL
            ORDER BY id FOR NO KEY UPDATE
        ) AS locked
    ) >= 0
    ORDER BY runs.id
    FOR UPDATE OF runs
""")  # noqa: S608 - constants
_failed = run_conditions.attempts_table(
    state=Text(), reason=Text(), delay=Interval(), error=Text(), started_at=DateTime(timezone=True)
)
_is_over = _failed.c.state != RunState.RETRYING
# A wait for other tasks that has started continues until its timeout, however often its worker is replaced.
_is_started_wait = (
    (Run.target == UPSTREAM_WAIT)
    & func.coalesce(Run.started_at, _failed.c.started_at).is_not(None)
    & select(Task.wait_scope).where(Task.id == Run.task_id).scalar_subquery().is_not(None)
)
_RECORD_FAILURES = (
    update(Run)
    .where(run_conditions.is_in(_failed))
    .values(
        state=_failed.c.state,
        reason=_failed.c.reason,
        error=cast(_failed.c.error, JSONB),
        result=null(),  # the message of an earlier skip
        retry_at=case((~_is_over, func.statement_timestamp() + _failed.c.delay), else_=Run.retry_at),
        waits_for=case((~_is_over, Run.waits_for)),
        finished_at=case((_is_over, func.statement_timestamp())),
        expires_at=case((_is_started_wait, None), else_=Run.expires_at),
        **run_conditions.start_values(_failed.c.started_at),
    )
)
_ended = run_conditions.attempts_table()
_ATTEMPT_COLUMNS = {
    Attempt.run_id: Run.id,
    Attempt.scheduled_for: Run.scheduled_for,
    Attempt.attempt: Run.attempt,
    Attempt.worker: Run.worker,
    Attempt.started_at: Run.attempt_started_at,
    Attempt.finished_at: func.coalesce(Run.finished_at, func.statement_timestamp()),
    Attempt.outcome: case(
        (Run.state == RunState.CANCELLED, RunState.CANCELLED),
        (Run.reason == Reason.ERROR, RunState.FAILED),
        (Run.reason.is_(None) & (Run.state == RunState.FAILED), RunState.FAILED),
        else_=func.coalesce(Run.reason, policy.REQUEUED),
    ),
    Attempt.error: Run.error,
}
_ARCHIVE_ATTEMPTS = (
    insert(Attempt)
    .from_select(
        [column.key for column in _ATTEMPT_COLUMNS],
        select(*_ATTEMPT_COLUMNS.values()).join_from(_ended, Run, run_conditions.is_in(_ended)),
    )
    .on_conflict_do_nothing()  # the last attempt of a run that expired before its retry is already there
)
