"""Derives the facts that releases up to 0.8.0 did not store. No other module may compare a sentence.

The sentences here are copies of those in the stored rows, so they never change.
"""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Boolean, ColumnElement, Text, case, func, literal_column, text

from app.enums import DEFAULT_SUBJECTS, IncidentKind, IncidentSubject

_SLOW = "A run takes longer than notify.slow_after."
_HELD = "Its previous run had not ended."
_FAILED_CALL = "The Celery call "
_DISPUTED_CLOCK = "Tasks fire at the wrong time."

HAS_UNCERTAIN_SUBJECT = "incidents.subject IS NULL AND incidents.kind = 'failed' AND incidents.note IS NOT NULL"
"""The note of a failed call may hide the crash that opened the incident. The next crash would be notified again."""

STORE_SUBJECTS = text(f"""
    UPDATE incidents
    SET (subject, run_failed_at) = (
        SELECT CASE WHEN count(*) > 0 THEN 'failed_run' ELSE 'failed_call' END, max(finished_at)
        FROM runs WHERE id = incidents.run_id AND state = 'failed'
    )
    WHERE id = ANY (ARRAY(
        SELECT id FROM incidents WHERE id = ANY (CAST(:ids AS uuid[])) AND {HAS_UNCERTAIN_SUBJECT}
        FOR UPDATE SKIP LOCKED
    ))
""")  # noqa: S608 - a constant


def subject(kind: Any, stored: Any, note: Any, task_name: Any) -> ColumnElement[str]:
    """Return the subject of an incident, given its columns."""
    system_name = func.split_part(task_name, ".", 2)
    return case(
        # these precede the stored value, because a process of 0.8.0 may have changed the row last
        ((kind == "failed") & note.is_(None), "failed_run"),
        (note == _SLOW, "slow_run"),
        (stored.is_not(None), stored),
        (kind == "failed", "failed_call"),
        (note == _HELD, "held_run"),
        (kind == "late", "late_run"),
        (kind == "missed", "missed_run"),
        (~func.starts_with(task_name, "punctual.", type_=Boolean()), "paused_task"),
        (func.strpos(note, _DISPUTED_CLOCK) > 0, "disputed_clock"),
        (system_name.in_(["scheduler", "entries"]), "source"),
        (system_name.in_(["broker", "clock", "disk", "machine", "module"]), system_name),
        else_="system_task",
    )


def subject_as_text(alias: str) -> str:
    """Return `subject` as SQL text, for a row of `incidents` with this alias."""
    columns = [literal_column(f"{alias}.{name}", Text()) for name in ("kind", "subject", "note", "task_name")]
    return str(subject(*columns).compile(compile_kwargs={"literal_binds": True}))


def subject_in_notice(incident: Mapping[str, Any]) -> str:
    """Return the subject of an incident in a stored notification, as far as its text depends on it."""
    if "subject" in incident:
        return str(incident["subject"])
    kind, why = incident["kind"], incident["why"] or ""
    if kind == IncidentKind.PAUSED and incident["task_name"].startswith("punctual."):
        return IncidentSubject.SYSTEM_TASK
    if kind == IncidentKind.LATE and why == _SLOW:
        return IncidentSubject.SLOW_RUN
    if kind == IncidentKind.FAILED and why.startswith(_FAILED_CALL):
        return IncidentSubject.FAILED_CALL
    return DEFAULT_SUBJECTS[kind]


def retried_at(run: str) -> str:
    """Return the SQL expression for the time of the last manual retry of a row of `runs` with this alias, or null."""
    return f"""CASE WHEN {run}.respects_overlap IS NOT NULL THEN coalesce(
        {run}.retried_at, (SELECT max(at) FROM audit WHERE subject_id = CAST({run}.id AS text) AND action = 'retry')
    ) END"""  # noqa: S608 - the alias is a constant
