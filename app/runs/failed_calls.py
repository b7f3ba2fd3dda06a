"""The failures of the ordinary Celery calls that a run has sent. They usually arrive after the run has ended.

They are counted in one further part of the attempt's output. It holds JSON without marks, so the text lacks it.
"""

import json
from collections.abc import Mapping
from typing import NamedTuple

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.enums import IncidentKind, IncidentSubject
from app.messages import RunReference
from app.monitoring import incidents
from punctual.execution.output import PARTS
from punctual.text import wording

PART = PARTS
"""The number of that part."""

MAX_NAMES = 10
"""Maximum number of different calls that a summary names."""

OTHERS = "other tasks"
"""The name under which all further calls are counted."""

NOTE = "The Celery call {name} failed: {error}"


class Failures(NamedTuple):
    """The failed calls of one Celery task."""

    number: int
    first_error: str


Summary = dict[str, Failures]


def add(summary: Summary, name: str, failures: Failures) -> None:
    if name not in summary and len(summary) >= MAX_NAMES:
        name = OTHERS
    earlier = summary.get(name, failures._replace(number=0))
    summary[name] = Failures(earlier.number + failures.number, earlier.first_error)


def store(session: Session, caller: RunReference, new: Mapping[str, Failures]) -> None:
    """Add failures to the output of an attempt. Its first failure is reported as an incident of the task."""
    key = {"task": caller.task, "run": caller.run, "slot": caller.slot, "attempt": caller.attempt, "part": PART}
    stored = db.execute(session, _LOCK_PART, key).scalar()
    if stored is None:  # retention has deleted the run
        return
    summary = _decode(stored)
    if not summary:
        _report(session, caller, *next(iter(new.items())))
    for name, failures in new.items():
        add(summary, name, failures)
    db.execute(session, _SAVE_PART, key | {"content": json.dumps(summary)})


def describe(content: str) -> str:
    """Return the lines of output for a stored part."""
    lines = []
    for name, (number, first_error) in _decode(content).items():
        error = first_error if number == 1 else f"The first error: {first_error}"
        lines.append(f"{wording.count(number, 'call')} of {name} failed. {error}\n")
    return "".join(lines)


def _decode(content: str) -> Summary:
    return {name: Failures(*values) for name, values in json.loads(content).items()}


def _report(session: Session, caller: RunReference, name: str, failures: Failures) -> None:
    problem = incidents.Problem(
        task_id=caller.task,
        subject=IncidentSubject.FAILED_CALL,
        run_id=caller.run,
        slot=caller.slot,
        note=NOTE.format(name=name, error=failures.first_error),
    )
    after_runs = incidents.report(session, IncidentKind.FAILED, [problem])
    if after_runs and db.execute(session, _IS_HELD, {"task": caller.task}).scalar():
        incidents.change_subject(session, IncidentKind.FAILED, after_runs, notifies=True)


# The update only locks the row, because the calls of one run may fail on several workers at once.
_LOCK_PART = text("""
    INSERT INTO output (run_id, scheduled_for, attempt, part, start, content)
    SELECT id, scheduled_for, :attempt, :part, 0, '{}'
    FROM runs
    WHERE id = :run AND scheduled_for = :slot AND task_id = :task
    ON CONFLICT (run_id, scheduled_for, attempt, part) DO UPDATE SET start = 0
    RETURNING content
""")
_SAVE_PART = text("""
    UPDATE output SET content = :content
    WHERE run_id = :run AND scheduled_for = :slot AND attempt = :attempt AND part = :part
""")
# `notify.after_failures` may hold the incident. It counts failed runs, so runs that succeed would never release it.
_IS_HELD = text("""
    SELECT NOT notify_pending AND (notified IS NULL OR notified = 'closed')
    FROM incidents WHERE task_id = :task AND kind = 'failed' AND closed_at IS NULL
""")
