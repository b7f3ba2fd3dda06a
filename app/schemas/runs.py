"""Response schemas of runs, their attempts, and incidents."""

from datetime import timedelta
from typing import Any

import marshmallow as ma
from marshmallow import fields

from app import models, queries
from app.enums import IncidentKind, Reason, Resolution, RunState, Trigger, Wait
from app.schemas.fields import Choice, Time
from app.schemas.schema import Fields, RowSchema, Schema

OUTPUT_LENGTH = 4_000
"""Characters of the output that a response with a run contains."""


class FailureSchema(Schema):
    """The error of a target or of its worker."""

    type = fields.String()
    message = fields.String()
    traceback = fields.String(allow_none=True)


class RunSchema(RowSchema):
    """A run."""

    id = fields.UUID()
    task_id = fields.UUID()
    task_name = fields.String()
    target = fields.String()
    queue = fields.String()
    trigger = Choice(Trigger)
    scheduled_for = Time()
    missed = fields.Integer()
    state = Choice(RunState)
    reason = Choice(Reason, allow_none=True)
    cancelling = fields.Boolean(
        metadata={"description": "Whether it was cancelled, but its worker has not ended it yet."}
    )
    waits_for = Choice(
        Wait,
        allow_none=True,
        metadata={
            "description": "Why it is not sent yet: `run` for an earlier run of its task, `limit` for its limit."
        },
    )
    limit = fields.String(allow_none=True)
    limited_ms = fields.Float(
        allow_none=True, metadata={"description": "How long it waited for its limit. Not a part of `lateness_ms`."}
    )
    attempt = fields.Integer()
    worker = fields.String(allow_none=True)
    fired_at = Time()
    published_at = Time(allow_none=True)
    started_at = Time(allow_none=True)
    finished_at = Time(allow_none=True)
    retry_at = Time(allow_none=True)
    expires_at = Time(allow_none=True, metadata={"description": "No attempt starts later. null: no deadline."})
    lateness_ms = fields.Float(allow_none=True)
    result = fields.Raw(allow_none=True)
    error = fields.Nested(FailureSchema, allow_none=True)

    @ma.pre_dump
    def _derive(self, run: models.Run, **_: Any) -> Fields:
        return self._row(run)

    def _row(self, run: models.Run) -> Fields:
        columns = self.fields.keys() - {"lateness_ms", "limited_ms", "attempts", "cancelling", "progress", "output"}
        cancelling = run.cancel_reason is not None and run.finished_at is None
        return {name: getattr(run, name) for name in columns} | {
            "lateness_ms": lateness(run),
            "limited_ms": None if run.limited_for is None else _milliseconds(run.limited_for),
            "cancelling": cancelling,
        }


class IncidentSchema(RowSchema):
    """A problem of a task, from its first sign until its end."""

    id = fields.UUID()
    task_id = fields.UUID()
    task_name = fields.String()
    kind = Choice(IncidentKind)
    run_id = fields.UUID(allow_none=True, metadata={"description": "The run that opened or last reopened it."})
    scheduled_for = Time(allow_none=True, metadata={"description": "The first affected slot."})
    note = fields.String(allow_none=True)
    cause = fields.String(
        allow_none=True,
        metadata={"description": "The cause that it shares with incidents of other tasks. null if it is unknown."},
    )
    occurrences = fields.Integer(
        metadata={"description": "Number of its failures or slots. A retried run that fails again counts again."}
    )
    reopened = fields.Integer(metadata={"description": "How often it came back within 10 minutes of its end."})
    opened_at = Time()
    last_seen_at = Time(metadata={"description": "When the latest of them was added."})
    closed_at = Time(allow_none=True)
    resolution = Choice(
        Resolution,
        allow_none=True,
        metadata={"description": "Why it was closed. `expired`: no slot is left that could show a recovery."},
    )

    @ma.pre_dump
    def _flatten(self, incident: models.Incident, **_: Any) -> Fields:
        return {name: getattr(incident, name) for name in self.fields}


class AttemptSchema(Schema):
    """An attempt of a run."""

    attempt = fields.Integer()
    worker = fields.String(allow_none=True)
    started_at = Time(allow_none=True)
    finished_at = Time(allow_none=True)
    outcome = fields.String()
    error = fields.Nested(FailureSchema, allow_none=True)


class ProgressSchema(Schema):
    """The progress that a target has reported."""

    fraction = fields.Float()
    text = fields.String()
    at = Time()
    remaining = fields.Float(allow_none=True, metadata={"description": "Estimated seconds until the run ends."})


class RunDetailSchema(RunSchema):
    """A run with its attempts."""

    attempts = fields.List(fields.Nested(AttemptSchema))
    progress = fields.Nested(ProgressSchema, allow_none=True)
    output = fields.String(metadata={"description": "The end of the text that the latest attempt printed and logged."})

    @ma.pre_dump
    def _derive(self, detail: queries.RunDetail, **_: Any) -> Fields:
        return self._row(detail.run) | {
            "attempts": [*detail.attempts, *current_attempt(detail)],
            "progress": detail.output.progress,
            "output": detail.output.text()[0][-OUTPUT_LENGTH:],
        }


def lateness(run: models.Run) -> float | None:
    """Return the milliseconds from the slot to the start of the first attempt, or None before that.

    The time that it waited for its limit does not count. A backfill has no lateness, because its slots were in the past
    when it was requested.
    """
    if run.started_at is None or run.trigger == Trigger.BACKFILL:
        return None
    return _milliseconds(run.started_at - run.scheduled_for - (run.limited_for or timedelta(0)))


def _milliseconds(duration: timedelta) -> float:
    return round(duration / timedelta(milliseconds=1), 1)


def current_attempt(detail: queries.RunDetail) -> list[Fields]:
    """Return the attempt that the run's own row describes, or nothing if it has not started.

    The worker of another app does not report the start of an attempt. So its attempt appears with its result.
    """
    run = detail.run
    has_started = run.attempt_started_at is not None or run.state in {RunState.SUCCEEDED, RunState.FAILED}
    if not has_started or run.attempt in {past.attempt for past in detail.attempts}:
        return []
    return [
        {
            "attempt": run.attempt,
            "worker": run.worker,
            "started_at": run.attempt_started_at,
            "finished_at": run.finished_at,
            "outcome": outcome(run),
            "error": run.error,
        }
    ]


def outcome(run: models.Run) -> str:
    """Return the outcome in the terms of past attempts. A failure is named by its reason."""
    if run.finished_at is None:
        return str(RunState.RUNNING)
    failure_reason = run.reason if run.state == RunState.FAILED and run.reason != Reason.ERROR else None
    return str(failure_reason or run.state)
