"""Response schemas of runs, their attempts, and incidents."""

from datetime import timedelta
from typing import Any

import marshmallow as ma
from marshmallow import fields

from app import models, queries
from app.enums import IncidentKind, Reason, Resolution, RunState, Trigger, Wait
from app.schemas import meanings
from app.schemas.fields import Choice, Time
from app.schemas.schema import Fields, RowSchema, Schema

MAX_REMARKS = 100
"""Lines of remarks that a run's details contain."""

OUTPUT_LENGTH = 4_000
"""Characters of the output that a response with a run contains."""


class FailureSchema(Schema):
    """The error of a target or of its worker."""

    type = fields.String(
        metadata={
            "description": "The class of the exception, or a name such as `WorkerLost` for a failure outside the"
            " target."
        }
    )
    message = fields.String(metadata={"description": "The text of the exception."})
    traceback = fields.String(allow_none=True, metadata={"description": "Python's traceback, if there is one."})


COMPUTED_FIELDS = {
    "lateness_ms",
    "limited_ms",
    "attempts",
    "cancelling",
    "progress",
    "output",
    "remarks",
    "warnings",
    "downstream_tasks",
}
"""The fields of the schemas for runs that are not columns."""


class RunSchema(RowSchema):
    """A run."""

    id = fields.UUID(
        metadata={
            "description": "The ID of the run. It is the same in every attempt, so receivers can use it to detect"
            " repeats."
        }
    )
    task_id = fields.UUID(metadata={"description": "The ID of its task."})
    task_name = fields.String(metadata={"description": "The name of its task."})
    target = fields.String(metadata={"description": "The function that it calls."})
    queue = fields.String(metadata={"description": "The queue in which it waits for a worker."})
    trigger = Choice(Trigger, metadata={"description": "Why the run exists.", meanings.KEY: meanings.TRIGGER})
    scheduled_for = Time(metadata={"description": "Its scheduled time, also called its slot."})
    planned_for = Time(
        metadata={
            "description": "Its scheduled time before jitter or a calendar moved it. A downstream run inherits this "
            "time from its upstream run, and a retry with other arguments from the run that it repeats."
        }
    )
    caused_by = fields.UUID(
        allow_none=True,
        metadata={"description": "For a task with the schedule `after`: the ID of the upstream run."},
    )
    repeat_of = fields.UUID(
        allow_none=True,
        metadata={"description": "The ID of the run that it repeats with other arguments. null before 0.9.0."},
    )
    started_by = fields.String(
        allow_none=True,
        metadata={"description": "The name of the key, person or Celery process that started the run manually."},
    )
    skipped_by = fields.String(
        allow_none=True, metadata={"description": "The name of the key or person that skipped the run in advance."}
    )
    missed = fields.Integer(
        metadata={"description": "The number of other scheduled times that were missed, and have no run of their own."}
    )
    state = Choice(RunState, metadata={"description": "The state of the run.", meanings.KEY: meanings.RUN_STATE})
    reason = Choice(
        Reason,
        allow_none=True,
        metadata={
            "description": "Why the run failed, was skipped or was cancelled. While it is `retrying`, why its last"
            " attempt failed.",
            meanings.KEY: meanings.REASON,
        },
    )
    cancelling = fields.Boolean(
        metadata={"description": "Whether it was cancelled, but its worker has not ended it yet."}
    )
    waits_for = Choice(
        Wait,
        allow_none=True,
        metadata={"description": "Why a pending run is not sent yet.", meanings.KEY: meanings.WAIT},
    )
    limit = fields.String(allow_none=True, metadata={"description": "The name of the limit that it counts toward."})
    limited_ms = fields.Float(
        allow_none=True,
        metadata={
            "description": "Milliseconds for which it waited for its limit. They are not a part of `lateness_ms`."
        },
    )
    attempt = fields.Integer(metadata={"description": "The number of its current or last attempt, from 1."})
    worker = fields.String(allow_none=True, metadata={"description": "The worker of that attempt."})
    fired_at = Time(metadata={"description": "When Punctual recorded the run. In a burst, this may be its slot."})
    published_at = Time(allow_none=True, metadata={"description": "When its message was sent to the broker."})
    started_at = Time(allow_none=True, metadata={"description": "When its first attempt started."})
    finished_at = Time(allow_none=True, metadata={"description": "When it ended. null while it is open."})
    retry_at = Time(allow_none=True, metadata={"description": "When its next attempt is due, while it is `retrying`."})
    expires_at = Time(
        allow_none=True,
        metadata={"description": "No attempt starts after this time. null if the task has no `expires`."},
    )
    lateness_ms = fields.Float(
        allow_none=True,
        metadata={
            "description": "Milliseconds from the scheduled time to the start of the first attempt. null before that,"
            " and for a backfill. A downstream run counts from the end of its upstream run."
        },
    )
    result = fields.Raw(
        allow_none=True, metadata={"description": "The return value of the target as JSON, up to 64 KiB."}
    )
    error = fields.Nested(
        FailureSchema, allow_none=True, metadata={"description": "The error of its last failed attempt."}
    )

    @ma.pre_dump
    def _derive(self, run: models.Run, **_: Any) -> Fields:
        return self._row(run)

    def _row(self, run: models.Run) -> Fields:
        columns = self.fields.keys() - COMPUTED_FIELDS
        cancelling = run.cancel_reason is not None and run.finished_at is None
        return {name: getattr(run, name) for name in columns} | {
            "lateness_ms": lateness(run),
            "limited_ms": None if run.limited_for is None else _milliseconds(run.limited_for),
            "cancelling": cancelling,
            "planned_for": run.planned_for or run.scheduled_for,
        }


class IncidentSchema(RowSchema):
    """A problem of a task or of Punctual itself, from its first sign until its end."""

    id = fields.UUID(metadata={"description": "The ID of the incident."})
    task_id = fields.UUID(metadata={"description": "The ID of the task, or of Punctual's problem, which has no task."})
    task_name = fields.String(metadata={"description": "The name of that task or problem."})
    kind = Choice(IncidentKind, metadata={"description": "The problem.", meanings.KEY: meanings.INCIDENT_KIND})
    subject = fields.String(
        metadata={
            "description": "The exact problem, such as `failed_run`, `slow_run` or `broker`. Later releases may"
            " add values."
        }
    )
    run_id = fields.UUID(
        allow_none=True, metadata={"description": "The run that opened or last reopened it, or changed its subject."}
    )
    scheduled_for = Time(allow_none=True, metadata={"description": "The first affected scheduled time."})
    note = fields.String(allow_none=True, metadata={"description": "Details of the problem, for people."})
    cause = fields.String(
        allow_none=True,
        metadata={"description": "The cause that it shares with incidents of other tasks. null if it is unknown."},
    )
    occurrences = fields.Integer(
        metadata={
            "description": "Number of its failed, late or missed runs. A retried run that fails again counts again."
        }
    )
    reopened = fields.Integer(metadata={"description": "How often it reopened within 10 minutes of closing."})
    opened_at = Time(metadata={"description": "When the incident opened."})
    last_seen_at = Time(metadata={"description": "When it last occurred."})
    closed_at = Time(allow_none=True, metadata={"description": "When it closed. null while it is open."})
    resolution = Choice(
        Resolution,
        allow_none=True,
        metadata={
            "description": "Why it was closed. `expired`: the task has no future run that could show a recovery."
        },
    )

    @ma.pre_dump
    def _flatten(self, incident: models.Incident, **_: Any) -> Fields:
        return {name: getattr(incident, name) for name in self.fields} | {"note": incident.details}


class AttemptSchema(Schema):
    """An attempt of a run."""

    attempt = fields.Integer(metadata={"description": "The number of the attempt, from 1."})
    worker = fields.String(allow_none=True, metadata={"description": "The worker that executed it."})
    started_at = Time(allow_none=True, metadata={"description": "When it started."})
    finished_at = Time(allow_none=True, metadata={"description": "When it ended."})
    outcome = fields.String(
        metadata={
            "description": "`running`, `succeeded`, `failed`, `cancelled`, or a reason such as `timeout`, `lost` or"
            " `busy`. `requeued` means that Punctual interrupted it, for example to stop a worker."
        }
    )
    error = fields.Nested(FailureSchema, allow_none=True, metadata={"description": "The error with which it ended."})


class ProgressSchema(Schema):
    """The progress that a target has reported."""

    fraction = fields.Float(metadata={"description": "The finished share of the work, from 0 to 1."})
    text = fields.String(metadata={"description": "The text that the target reported with it."})
    at = Time(metadata={"description": "When the target reported it."})
    remaining = fields.Float(allow_none=True, metadata={"description": "Estimated seconds until the run ends."})


class RunDetailSchema(RunSchema):
    """A run with its attempts."""

    attempts = fields.List(fields.Nested(AttemptSchema), metadata={"description": "All attempts, oldest first."})
    progress = fields.Nested(
        ProgressSchema, allow_none=True, metadata={"description": "The progress that the target last reported."}
    )
    output = fields.String(
        metadata={"description": "The last 4,000 characters that the latest attempt printed and logged."}
    )
    remarks = fields.List(
        fields.String(),
        metadata={
            "description": "The lines that Punctual adds to the output of the latest attempt in the web UI, such as the"
            " number of Celery calls that it has sent. Absent if there are none."
        },
    )
    args = fields.List(
        fields.Raw(allow_none=True),
        metadata={"description": "Its own positional arguments. Absent unless it was started manually with arguments."},
    )
    kwargs = fields.Dict(
        metadata={
            "description": "Its own keyword arguments. Absent whenever `args` is. Secrets in both are masked, as in a"
            " task."
        }
    )

    @ma.pre_dump
    def _derive(self, detail: queries.RunDetail, **_: Any) -> Fields:
        own = queries.own_arguments(detail.run)
        return self._row(detail.run) | {
            "attempts": [*detail.attempts, *current_attempt(detail)],
            "progress": detail.output.progress,
            "output": detail.output.text()[0][-OUTPUT_LENGTH:],
            "remarks": detail.output.remarks.splitlines()[-MAX_REMARKS:] or None,
            "args": own.get("args"),
            "kwargs": own.get("kwargs"),
        }

    @ma.post_dump
    def _omit_absent_arguments(self, run: Fields, **_: Any) -> Fields:
        """Leave out null, which would read as a call without arguments."""
        if not run.get("remarks"):
            run.pop("remarks", None)
        return {name: value for name, value in run.items() if value is not None or name not in {"args", "kwargs"}}


def lateness(run: models.Run) -> float | None:
    """Return the milliseconds from the slot to the start of the first attempt, or None before that.

    The time that it waited for its limit does not count. A backfill has no lateness, because its slots were in the past
    when it was requested.
    """
    if run.started_at is None or run.trigger == Trigger.BACKFILL:
        return None
    return _milliseconds(run.started_at - (run.due_at or run.scheduled_for) - (run.limited_for or timedelta(0)))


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
    if run.had_nothing_to_do or (run.state == RunState.FAILED and run.reason not in {None, Reason.ERROR}):
        return str(run.reason)
    return str(run.state)
