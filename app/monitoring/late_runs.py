"""Finds the runs that started late or are overdue, and reports them as incidents with their causes."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import DateTime, bindparam, func, or_, select, text, update
from sqlalchemy.orm import Session

from app import clock, db
from app.db import connection_limits
from app.enums import IncidentKind, IncidentSubject, NodeKind
from app.models import Node, Rollup
from app.monitoring import bursts, capacities, causes, incidents, nodes, offers, snapshots
from app.monitoring.statistics import rollups
from app.schedules import policies

SEARCH_PERIOD = timedelta(days=2)
"""Late runs are only searched in minutes since this time."""

MINUTES_PER_BATCH = 20
"""Maximum number of minutes in which one transaction searches for late runs."""

MAX_LATE_TASKS = 2_000
"""Maximum number of tasks to report for one minute. If there are more, the next transaction searches this minute
again."""

MAX_SECONDS = 0.25
"""Seconds after which a transaction stops searching for late runs. The next transaction continues."""

TIME = DateTime(timezone=True)


def find_late(session: Session, now: datetime) -> tuple[int, bool]:
    """Report tasks whose runs started late or are overdue. Return their number, and whether there may be more.

    Search only minutes whose rollups count late runs. Search a minute again after each update of its rollup. Do nothing
    while another beat searches.
    """
    if not db.try_lock(session, db.Lock.FIND_LATE):
        return 0, False
    end = clock.monotonic() + MAX_SECONDS
    minutes = session.execute(_LATE_MINUTES).all()
    if minutes and (backlog_since := bursts.backlog_since(session, now)):  # the search would delay these runs further
        minutes = [minute for minute in minutes if minute.start < backlog_since]
    searched, total = [], 0
    # oldest first, because runs before an incident's `last_slot` are ignored
    for minute in sorted(minutes, key=lambda each: each.start):
        task_count = _report_late(session, now, minute.start)
        total += task_count
        if task_count == MAX_LATE_TASKS:
            break
        searched.append(minute)
        if clock.monotonic() > end:
            break
    for minute in searched:  # sorted by time as in `rollups.reopen`, so that the two cannot deadlock
        db.execute(session, _MARK_SEARCHED, {"minute": minute.start, "rollup_computed_at": minute.computed_at})
    return total, len(searched) < len(minutes) or len(minutes) == MINUTES_PER_BATCH


def _report_late(session: Session, now: datetime, minute: datetime) -> int:
    """Report up to MAX_LATE_TASKS tasks with late runs in this minute that no incident includes yet. Return their
    number."""
    parameters = rollups.parameters(session, now) | {"minute": minute, "limit": MAX_LATE_TASKS}
    rows = db.execute(session, _FIND_LATE_TASKS, parameters).all()
    served = offers.by_queue(session, now) if rows else {}
    shortages = capacities.shortages(session, now, {row.target for row in rows}) if rows else {}
    beats = nodes.present(session, NodeKind.BEAT, now) if rows else []
    snapshot = snapshots.find_old(session) if rows else None
    limit = connection_limits.find_too_low(session.connection().exec_driver_sql) if rows else None
    problems = [
        incidents.Problem(
            task_id=row.task_id,
            subject=IncidentSubject.HELD_RUN if row.stage == "held" else IncidentSubject.LATE_RUN,
            run_id=row.run_id,
            slot=row.slot,
            last_slot=row.last_slot,
            count=row.number,
            note=_explain_delay(row.stage, shortages.get((row.queue, row.target)), snapshot, limit),
            cause=_find_cause(row, beats, served, limit),
        )
        for row in rows
    ]
    _replace_slow_runs(session, incidents.report(session, IncidentKind.LATE, problems))
    return len(problems)


def _replace_slow_runs(session: Session, problems: Sequence[incidents.Problem]) -> None:
    """Let late runs replace the slow runs that have ended, were notified and are older than REOPEN_WITHIN.

    A held run replaces none, because a task that is always slow would then be notified for each run.
    """
    late = {problem.task_id: problem for problem in problems if problem.subject == IncidentSubject.LATE_RUN}
    if late:
        task_ids = db.execute(session, _WITHOUT_OPEN_RUN, {"task_ids": list(late)}).scalars()
        incidents.change_subject(session, IncidentKind.LATE, [late[task_id] for task_id in task_ids], notifies=False)


def _find_cause(
    late: Any,
    beats: Sequence[Node],
    served: Mapping[str, Sequence[offers.Offer]],
    limit: connection_limits.Limit | None,
) -> causes.Cause | None:
    stage = _stage(late, beats)
    if limit and limit.is_reached and stage not in {"stopped", "held"}:
        return causes.NO_CONNECTIONS
    if not offers.is_missing(late.target, served.get(late.queue, ())):
        return causes.late_run_cause(stage, late.queue, served)
    is_misrouted = any(offer.has(late.target) for offered in served.values() for offer in offered)
    return causes.late_run_cause(stage, late.queue, served, late.target, is_misrouted=is_misrouted)


def _stage(late: Any, beats: Sequence[Node]) -> str:
    """Return the first step that was late, or `stopped` if the run had to wait for the start of the oldest beat."""
    if late.stage == "fired" and beats and late.slot < beats[0].started_at <= late.fired_at:
        return "stopped"
    return str(late.stage)


def _explain_delay(
    stage: str, shortage: str | None, snapshot: snapshots.OldSnapshot | None, limit: connection_limits.Limit | None
) -> str | None:
    if stage == "held":
        return causes.HELD_NOTE
    sentences = []
    if snapshot:
        sentences.append(f"In PostgreSQL, {snapshot.text}. {snapshot.remedy}")
    if limit:  # a further worker would need more connections
        sentences.append(f"{limit.text} {connection_limits.REMEDY}")
    elif shortage and stage == "started":
        sentences.append(shortage)
    return " ".join(sentences) or None


_WITHOUT_OPEN_RUN = text("""
    SELECT task_id FROM incidents
    WHERE task_id = ANY (CAST(:task_ids AS uuid[])) AND kind = 'late' AND closed_at IS NULL AND NOT notify_pending
        AND slow_at < statement_timestamp() - CAST(:reopen_within AS interval)
        AND NOT EXISTS (
            SELECT FROM runs WHERE task_id = incidents.task_id AND finished_at IS NULL AND id = incidents.run_id
        )
""").bindparams(reopen_within=incidents.REOPEN_WITHIN)

_LATE_MINUTES = (
    select(Rollup.start, Rollup.computed_at)
    .where(Rollup.start > func.now() - SEARCH_PERIOD, or_(Rollup.late > 0, Rollup.started > Rollup.on_time))
    .where(Rollup.searched_at.is_distinct_from(Rollup.computed_at), Rollup.computed_at.is_not(None))
    .order_by(Rollup.start.desc())
    .limit(MINUTES_PER_BATCH)
)
_MARK_SEARCHED = (
    update(Rollup)
    .where(Rollup.start == bindparam("minute", type_=TIME))
    .values(searched_at=bindparam("rollup_computed_at", type_=TIME))
)

# Leave out runs that an incident already includes, because a minute is searched again whenever its rollup changes. Also
# leave out slots that were not fired before the last change of their task, because it was paused or new. The late runs
# are materialized, so that the subqueries are executed only for these few runs, each with an index.
_FIND_LATE_TASKS = text(f"""
    WITH late AS MATERIALIZED (
        SELECT
            task_id, id, scheduled_for, fired_at, queue, target,
            CASE
                WHEN fired_at > {rollups.DUE_AT} + CAST(:tolerance AS interval) THEN 'fired'
                WHEN state <> 'pending'
                    AND least(published_at, started_at) <= {rollups.DUE_AT} + CAST(:tolerance AS interval)
                    THEN 'started'
                WHEN (
                    SELECT overlap IN ('queue', 'cancel')
                        OR overlap = 'skip' AND (catchup_policy = 'all' OR predecessor_id IS NOT NULL)
                        OR overlap = 'skip' AND runs.trigger = 'schedule' AND (runs.waits_for = 'run' OR (
                            SELECT args IS NOT NULL OR respects_overlap IS NOT NULL FROM runs AS previous
                            WHERE task_id = runs.task_id AND scheduled_for < runs.scheduled_for
                            ORDER BY scheduled_for DESC LIMIT 1
                        ))
                    FROM tasks WHERE id = runs.task_id
                ) THEN 'held'
                ELSE 'published'
            END AS stage
        FROM runs
        WHERE scheduled_for >= :minute
            AND scheduled_for < :minute + interval '1 minute'
            AND target NOT LIKE 'punctual.%'
            AND reason IS DISTINCT FROM 'expired' -- reported as missed
            AND ({rollups.CONDITIONS["late"]} OR ({rollups.STARTED} AND NOT {rollups.CONDITIONS["on_time"]}))
    )
    SELECT
        task_id,
        (array_agg(id ORDER BY scheduled_for))[1] AS run_id,
        (array_agg(queue ORDER BY scheduled_for))[1] AS queue,
        (array_agg(target ORDER BY scheduled_for))[1] AS target,
        (array_agg(stage ORDER BY scheduled_for))[1] AS stage,
        min(fired_at) AS fired_at,
        min(scheduled_for) AS slot,
        max(scheduled_for) AS last_slot,
        count(*) AS number
    FROM late
    WHERE (
            SELECT state <> 'deleted' AND (stage <> 'fired' OR scheduled_for >= updated_at)
            FROM tasks
            WHERE id = late.task_id
        )
        AND scheduled_for > coalesce(
            (
                SELECT last_slot
                FROM incidents
                WHERE task_id = late.task_id AND kind = 'late' AND last_slot IS NOT NULL
                ORDER BY opened_at DESC
                LIMIT 1
            ),
            '-infinity'
        )
    GROUP BY task_id
    LIMIT :limit
""").bindparams(tolerance=policies.START_TOLERANCE)  # noqa: S608 - constants
