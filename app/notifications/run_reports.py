"""Creates the notifications about ended runs that `notify.runs` asks for.

A trigger adds a row to `due_reports` in the transaction of each outcome. The transaction that deletes the row also
creates the deliveries, so none is lost or created twice.

A task gets at most one notification in each minute of the clock. Its further runs share one in the next minute. With a
gap of 60 s instead, the notifications of a task that runs every minute would fall ever further behind.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Interval, func, insert, literal_column, or_, select, text
from sqlalchemy.orm import Session

from app import db, json_values, redaction, settings
from app.enums import Notified
from app.messages import Message
from app.models import DueReport, Run, Task
from app.notifications import deliveries, delivery_runs, digest, excerpts
from app.queries.output import Output, read_stored
from app.runs.output import PRINTED
from punctual.execution.excerpts import is_of_command
from punctual.execution.output import PROGRESS

BATCH = 50
"""Maximum number of due rows whose tasks one transaction handles. It reads an output for each task."""

PERIOD = timedelta(minutes=1)

_NOW = func.statement_timestamp()
# A time beyond the next period was recorded while the clock was wrong.
_LATEST = func.statement_timestamp() + literal_column(db.interval(PERIOD), Interval())

ARE_DUE = or_(
    select(func.min(DueReport.due_at)).scalar_subquery() <= _NOW,
    select(func.max(DueReport.due_at)).scalar_subquery() > _LATEST,
)
"""The condition that `create` has work."""


def create(session: Session, now: datetime) -> tuple[list[Message], int]:
    """Create a batch of the notifications that are due. Return their messages, and the number of handled tasks.

    Only one beat at a time does this, because a second one could not see which tasks have had their notification.
    """
    if not db.try_lock(session, db.Lock.REPORT_RUNS):
        return [], 0
    tasks = {task.id: task for task in session.execute(_DUE_TASKS)}
    if not tasks:
        return [], 0
    audiences = {task.id: _audience(task.notify) for task in tasks.values()}
    task_ids = list(tasks)[: delivery_runs.count_batch(audiences.values())]
    reports = _take(session, now, task_ids)
    outputs = read_stored(session, [(report.run_id, report.slot, report.attempt) for report in reports])
    composed = []
    for report, output in zip(reports, outputs, strict=True):
        notice = _compose(now, report, tasks[report.task_id].timezone, output)
        if not notice["run"]["output"] and _has_result(session, report):
            notice["run"]["has_only_result"] = True
        composed.append(delivery_runs.Addressed(audiences[report.task_id], notice))
    return delivery_runs.create_all(session, now, composed), len(task_ids)


def _take(session: Session, now: datetime, task_ids: list[UUID]) -> Sequence[Any]:
    """Return a row for each task that gets a notification now, and keep that row until the period ends."""
    next_period = now.replace(second=0, microsecond=0) + PERIOD
    notified = set(db.execute(session, _POSTPONE, {"task_ids": task_ids, "next_period": next_period}).scalars())
    reports = db.execute(session, _TAKE, {"task_ids": [each for each in task_ids if each not in notified]}).all()
    if reports:
        sent = [{name: getattr(report, name) for name in _KEPT_COLUMNS} for report in reports]
        session.execute(insert(DueReport).values([row | {"due_at": next_period, "is_sent": True} for row in sent]))
    return reports


def _audience(notify: Mapping[str, Any] | None) -> digest.Audience:
    """Leave out the default webhook, because its program may treat every message as an incident."""
    audience = digest.own_audience(notify, settings.load())
    if audience.webhook == digest.DEFAULT:
        return replace(audience, webhook=None)
    return audience


def _has_result(session: Session, report: Any) -> bool:
    """Return whether a run has returned something. The result of a command only repeats its output and its state."""
    result = session.scalar(select(Run.result).where(Run.id == report.run_id, Run.scheduled_for == report.slot))
    return result not in (None, "") and not is_of_command(result)


def _compose(now: datetime, report: Any, timezone: str | None, output: Output) -> dict[str, Any]:
    """Return a notification with the fields of all others, and no incidents."""
    notification = str(deliveries.new_notification_id(now))
    # mask first, because a cut could separate a secret from its name
    whole = redaction.mask_text(output.text()[0])
    error = report.error and redaction.mask_text(f"{report.error['type']}: {report.error['message']}")
    return {
        **digest.compose(digest.RUN_ENDED, Notified.OPENED, notification, now, (), {}),
        "type": digest.RUN_ENDED,
        "run": {
            "run_id": str(report.run_id),
            "task_id": str(report.task_id),
            "task_name": report.run_name,
            "state": report.state,
            "scheduled_for": json_values.format_time(report.slot),
            "finished_at": json_values.format_time(report.finished_at),
            "timezone": timezone or "UTC",
            "why": error and error[: digest.MAX_MESSAGE],
            "where": digest.place_of(report.error),
            "output": excerpts.cut(whole, excerpts.MAX_LENGTH),
            "is_cut": output.is_cut or len(whole) > excerpts.MAX_LENGTH,
            "other_runs": report.number - 1,
        },
    }


_KEPT_COLUMNS = ("task_id", "slot", "attempt", "state", "run_id", "run_name", "finished_at")
_due = (
    select(DueReport.task_id, DueReport.due_at)
    .where((DueReport.due_at <= _NOW) | (DueReport.due_at > _LATEST))
    .order_by(DueReport.due_at)
    .limit(BATCH)
    .subquery()
)
_DUE_TASKS = (
    select(
        _due.c.task_id.label("id"),
        Task.notify,
        func.coalesce(Task.inherited_timezone, Task.schedule["timezone"].astext).label("timezone"),
    )
    .outerjoin_from(_due, Task, Task.id == _due.c.task_id)
    .order_by(_due.c.due_at)
)

_POSTPONE = text("""
    WITH notified AS (
        SELECT task_id FROM due_reports
        WHERE task_id = ANY (CAST(:task_ids AS uuid[])) AND is_sent AND due_at = :next_period
    ),
    postponed AS (
        UPDATE due_reports SET due_at = :next_period
        WHERE task_id = ANY (ARRAY(SELECT task_id FROM notified)) AND due_at <> :next_period
    )
    SELECT task_id FROM notified
""")

# Of the runs of a task, the last failed one is shown, or else the last one.
_TAKE = text(f"""
    WITH taken AS (DELETE FROM due_reports WHERE task_id = ANY (CAST(:task_ids AS uuid[])) RETURNING *)
    SELECT DISTINCT ON (task_id) taken.*, count(*) OVER (PARTITION BY task_id) AS number
    FROM taken, LATERAL (
        SELECT notify ->> 'runs' AS wanted FROM tasks
        WHERE id = taken.task_id AND state IS DISTINCT FROM 'deleted'
        OFFSET 0
    ) AS task
    WHERE NOT is_sent AND (wanted = 'all' OR wanted = 'failed' AND state = wanted OR wanted = 'with_output' AND EXISTS (
        SELECT FROM output
        WHERE run_id = taken.run_id AND scheduled_for = taken.slot AND attempt = taken.attempt AND part <> {PROGRESS}
            AND content ~ :printed_mark
        OFFSET 0
    ))
    ORDER BY task_id, state = 'failed' DESC, finished_at DESC, slot DESC
""").bindparams(printed_mark=PRINTED)  # noqa: S608 - a constant
