"""Derives the facts that releases up to 0.8.0 did not store. No other module may compare a sentence.

The sentences here are copies of those in the stored rows, so they never change.
"""

from collections.abc import Mapping
from typing import Any

from app.enums import DEFAULT_SUBJECTS, IncidentKind, IncidentSubject

_SLOW = "A run takes longer than notify.slow_after."
_HELD = "Its previous run had not ended."
_FAILED_CALL = "The Celery call "
_DISPUTED_CLOCK = "Tasks fire at the wrong time."


def subject(incident: str) -> str:
    """Return the SQL expression for the subject of a row of `incidents` with this alias.

    The first two cases precede the stored value, because a process of 0.8.0 may have changed the row last.
    """
    return f"""CASE
        WHEN {incident}.kind = 'failed' AND {incident}.note IS NULL THEN 'failed_run'
        WHEN {incident}.note = '{_SLOW}' THEN 'slow_run'
        WHEN {incident}.subject IS NOT NULL THEN {incident}.subject
        WHEN {incident}.kind = 'failed' THEN 'failed_call'
        WHEN {incident}.note = '{_HELD}' THEN 'held_run'
        WHEN {incident}.kind = 'late' THEN 'late_run'
        WHEN {incident}.kind = 'missed' THEN 'missed_run'
        WHEN NOT starts_with({incident}.task_name, 'punctual.') THEN 'paused_task'
        WHEN strpos({incident}.note, '{_DISPUTED_CLOCK}') > 0 THEN 'disputed_clock'
        WHEN split_part({incident}.task_name, '.', 2) IN ('scheduler', 'entries') THEN 'source'
        WHEN split_part({incident}.task_name, '.', 2) IN ('broker', 'clock', 'disk', 'machine', 'module')
            THEN split_part({incident}.task_name, '.', 2)
        ELSE 'system_task'
    END"""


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
