"""Incidents: lasting problems of a task or the system. Each task has at most one open incident of each kind.

The transaction that records a failed run, a missed slot or a paused task also reports the incident. Chores find late
runs and recovered tasks, so a run that succeeds on time costs nothing here.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Text, bindparam, delete, func, select, text
from sqlalchemy.orm import Session

from app import db
from app.enums import DEFAULT_SUBJECTS, GRAVE_SUBJECTS, IncidentKind, IncidentSubject, is_system_problem
from app.models import Incident
from app.monitoring import causes, database_outages

REOPEN_WITHIN = timedelta(minutes=10)
"""If a problem returns within this time after its incident closed, the incident is reopened. A reopened incident closes
only after this time without a problem. So a task that fails every other minute does not cause a notification for each
failure."""

RETENTION = timedelta(days=90)
"""Closed incidents are deleted after this time."""

DELETED_PER_BATCH = 5_000
"""Maximum number of incidents to delete in one transaction."""

CALL_FAILED_LAST = """(
    incidents.note IS NOT NULL AND incidents.last_seen_at IS DISTINCT FROM incidents.run_failed_at
)"""
"""The SQL condition that the latest problem of a `failed` incident is a Celery call, with either subject."""


@dataclass(frozen=True, kw_only=True)
class Problem:
    """The runs or slots that show a problem of a task."""

    task_id: UUID
    name: str | None = None
    """The name of a problem that has no task."""
    subject: IncidentSubject | None = None
    """None means the default subject of the incident's kind."""
    run_id: UUID | None = None
    slot: datetime | None = None
    last_slot: datetime | None = None
    """The last slot, if there are several."""
    count: int = 1
    note: str | None = None
    cause: causes.Cause | None = None


def report(session: Session, kind: IncidentKind, problems: Sequence[Problem]) -> list[Problem]:
    """Open an incident for each task, add to its open incident, or reopen an incident that closed within REOPEN_WITHIN.

    Return the problems that are graver or lesser than the subject of their open incident. They are counted, but only
    `change_subject` lets them replace it.

    Pass one problem per task at most. Deleted tasks have no incidents, and system tasks only those of kind `paused`.

    If two transactions report the same problem, the second waits for the first and adds to its incident. If another
    transaction is closing the incident, this transaction waits for it and opens a new incident.
    """
    if not problems:
        return []
    problems = [replace(problem, subject=problem.subject or DEFAULT_SUBJECTS[kind]) for problem in problems]
    if kind in database_outages.DELAYS and (outage := database_outages.last(session)):
        problems = [_with_outage(problem, outage) for problem in problems]
    rows = db.execute(session, _REPORT, _values(problems) | {"kind": kind})
    subjects = {row.task_id: row.subject for row in rows}
    return [problem for problem in problems if subjects.get(problem.task_id, problem.subject) != problem.subject]


def change_subject(session: Session, kind: IncidentKind, problems: Sequence[Problem], *, notifies: bool) -> None:
    """Give open incidents the subjects of problems that `report` has returned. It has locked the incidents."""
    if problems:
        db.execute(session, _CHANGE_SUBJECT, _values(problems) | {"kind": kind, "notifies": notifies})


def _values(problems: Sequence[Problem]) -> dict[str, Any]:
    return db.table_values(
        "problem",
        task_id=(problem.task_id for problem in problems),
        own_name=(problem.name for problem in problems),
        subject=(problem.subject for problem in problems),
        run_id=(problem.run_id for problem in problems),
        slot=(problem.slot for problem in problems),
        last_slot=(problem.last_slot or problem.slot for problem in problems),
        count=(problem.count for problem in problems),
        note=(problem.note for problem in problems),
        cause=(problem.cause and problem.cause.text for problem in problems),
        cause_code=(problem.cause and problem.cause.code for problem in problems),
    )


def _with_outage(problem: Problem, outage: database_outages.Outage) -> Problem:
    if outage.has_delayed(problem.last_slot or problem.slot):
        return replace(problem, cause=outage.cause, note=None)  # the note would advise more workers
    return problem


def report_missed(session: Session, missed: Iterable[Any]) -> None:
    """Report runs that were recorded as missed or that replace missed slots. Pass them in the order of their slots."""
    by_task: dict[UUID, list[Any]] = {}
    for run in missed:
        by_task.setdefault(run.task.id, []).append(run)
    problems = [
        Problem(
            task_id=task_id,
            run_id=runs[0].id,
            slot=runs[0].slot,
            last_slot=runs[-1].slot,
            count=sum(run.missed_slots for run in runs),
            cause=causes.NO_BEAT,
        )
        for task_id, runs in by_task.items()
    ]
    report(session, IncidentKind.MISSED, problems)


def open_counts(session: Session) -> dict[IncidentKind, int]:
    """Return the number of open incidents of each kind."""
    query = select(Incident.kind, func.count().label("open")).where(Incident.closed_at.is_(None))
    counts = {row.kind: row.open for row in session.execute(query.group_by(Incident.kind))}
    return {kind: counts.get(kind, 0) for kind in IncidentKind}


def open_system_problems(session: Session) -> dict[IncidentSubject, int]:
    """Return the number of open incidents of each subject that is about the system."""
    query = select(Incident.subject).where(Incident.closed_at.is_(None), Incident.kind == IncidentKind.PAUSED)
    counts = Counter(session.scalars(query))
    return {subject: counts[subject] for subject in IncidentSubject if is_system_problem(subject)}


def delete_old(session: Session, now: datetime, limit: int = DELETED_PER_BATCH) -> int:
    """Delete incidents that closed long ago. Return their number."""
    old = select(Incident.id).where(Incident.closed_at < now - RETENTION).limit(limit).with_for_update(skip_locked=True)
    deleted = delete(Incident).where(Incident.id.in_(old)).returning(Incident.id)
    return len(session.execute(deleted.execution_options(synchronize_session=False)).all())


_PROBLEMS = """
    unnest(
        CAST(:problem_task_id AS uuid[]),
        CAST(:problem_own_name AS text[]),
        CAST(:problem_subject AS text[]),
        CAST(:problem_run_id AS uuid[]),
        CAST(:problem_slot AS timestamptz[]),
        CAST(:problem_last_slot AS timestamptz[]),
        CAST(:problem_count AS integer[]),
        CAST(:problem_note AS text[]),
        CAST(:problem_cause AS text[]),
        CAST(:problem_cause_code AS text[])
    ) AS problems (task_id, name, subject, run_id, slot, last_slot, count, note, cause, cause_code)
"""

_GRAVE = ", ".join(f"'{subject}'" for subject in GRAVE_SUBJECTS)

# Insert in the order of task ids, so that two transactions that report the same tasks cannot deadlock. If two
# transactions reopen an incident at once, the second finds it open and adds to it.
_REPORT = text(f"""
    WITH problems AS (
        SELECT task_id, run_id, slot, last_slot, count, problems.note, cause, cause_code,
            coalesce(problems.name, tasks.name) AS task_name,
            CASE WHEN subject = 'paused_task' AND tasks.target LIKE 'punctual.%' THEN 'system_task' ELSE subject END
                AS subject
        FROM {_PROBLEMS}
        LEFT JOIN tasks ON tasks.id = problems.task_id
        WHERE problems.name IS NOT NULL
            OR (tasks.state <> 'deleted' AND (tasks.target NOT LIKE 'punctual.%' OR :kind = 'paused'))
    ),
    reopened AS (
        UPDATE incidents
        SET occurrences = incidents.occurrences + problems.count,
            last_seen_at = statement_timestamp(),
            last_slot = greatest(incidents.last_slot, problems.last_slot),
            subject = problems.subject,
            run_id = problems.run_id,
            note = problems.note,
            cause = problems.cause,
            cause_code = problems.cause_code,
            closed_at = NULL,
            resolution = NULL,
            reopened = incidents.reopened + 1,
            changed_at = statement_timestamp(),
            notify_pending = true
        FROM problems
        WHERE incidents.task_id = problems.task_id
            AND incidents.kind = :kind
            AND incidents.closed_at > statement_timestamp() - CAST(:reopen_within AS interval)
            AND incidents.id = (
                SELECT newest.id
                FROM incidents AS newest
                WHERE newest.task_id = problems.task_id AND newest.kind = :kind
                ORDER BY newest.opened_at DESC
                LIMIT 1
            )
        RETURNING incidents.task_id
    )
    INSERT INTO incidents AS existing (
        id, task_id, task_name, kind, subject, run_id, scheduled_for, note, cause, cause_code, occurrences, last_slot,
        opened_at, last_seen_at, changed_at
    )
    SELECT
        gen_random_uuid(), task_id, task_name, :kind, subject, run_id, slot, note, cause, cause_code, count, last_slot,
        statement_timestamp(), statement_timestamp(), statement_timestamp()
    FROM problems
    WHERE task_id NOT IN (SELECT task_id FROM reopened)
    ORDER BY task_id
    ON CONFLICT (task_id, kind) WHERE closed_at IS NULL DO UPDATE
    SET occurrences = existing.occurrences + excluded.occurrences,
        last_seen_at = excluded.last_seen_at,
        last_slot = greatest(existing.last_slot, excluded.last_slot),
        (subject, note, cause, cause_code, run_failed_at) = (
            SELECT
                CASE WHEN is_as_grave THEN excluded.subject ELSE existing.subject END,
                CASE WHEN is_as_grave OR excluded.subject = 'failed_call' THEN excluded.note ELSE existing.note END,
                CASE WHEN is_as_grave THEN excluded.cause ELSE existing.cause END,
                CASE WHEN is_as_grave THEN excluded.cause_code ELSE existing.cause_code END,
                CASE
                    WHEN excluded.subject = 'failed_run' THEN excluded.last_seen_at
                    WHEN excluded.subject = 'failed_call' AND existing.note IS NULL THEN existing.last_seen_at
                    ELSE existing.run_failed_at
                END
            FROM (SELECT (existing.subject IN ({_GRAVE})) = (excluded.subject IN ({_GRAVE})) AS is_as_grave) AS rank
        ),
        -- a task that had no contacts may have some now
        notify_pending = existing.notify_pending OR existing.notified IS NOT DISTINCT FROM 'nothing',
        changed_at = CASE
            WHEN existing.notified = 'nothing' AND NOT existing.notify_pending THEN excluded.changed_at
            ELSE existing.changed_at
        END
    RETURNING task_id, subject
""").bindparams(bindparam("kind", type_=Text()), reopen_within=REOPEN_WITHIN)  # noqa: S608 - constants

_CHANGE_SUBJECT = text(f"""
    UPDATE incidents
    SET subject = problems.subject,
        run_id = problems.run_id,
        note = problems.note,
        cause = problems.cause,
        cause_code = problems.cause_code,
        notify_pending = notify_pending OR :notifies,
        changed_at = CASE WHEN :notifies AND NOT notify_pending THEN statement_timestamp() ELSE changed_at END
    FROM {_PROBLEMS}
    WHERE incidents.task_id = problems.task_id AND kind = :kind AND closed_at IS NULL
""")  # noqa: S608 - a constant
