"""Schemas of the actions on all tasks or runs that match a filter, and of their dry runs."""

from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app.enums import OPEN, RunState, TaskState
from app.schemas import PauseSchema, Schema
from app.schemas.fields import Boolean, Choice, Number, Time, VisibleText
from app.schemas.task_actions import ResumeFromSchema
from app.tasks.actions import bulk_retries
from punctual.text import blanks
from web.schemas.common import Labels, TaskId, YesNo

Fields = dict[str, Any]

ONLY_DRY = "Only for a dry run."


class DryRunSchema(Schema):
    """Whether to only report the effect."""

    dry_run = YesNo(load_default=False, metadata={"description": "1: report the effect, and change nothing."})


class ActionSchema(Schema):
    """The base of all bulk actions."""

    dry_run = Boolean(
        load_default=False, metadata={"description": "Count and name what would change, and change nothing."}
    )
    as_of = Time(
        metadata={"description": "The `as_of` of a dry run. Leave out the items that appeared or changed after it."}
    )


class ResultSchema(Schema):
    """The base of the results of bulk actions."""

    as_of = fields.AwareDateTime(
        metadata={"description": f"Send it with the action, to change only the items that match now. {ONLY_DRY}"}
    )

    @ma.post_dump
    def _omit_null(self, data: Fields, **_: Any) -> Fields:
        if not data.get("as_of"):
            data.pop("as_of", None)
        return data


def pop_dry_run(query: Fields, body: Fields) -> bool:
    """Remove `dry_run` from the body of a bulk action. Return whether the body or the query asks for a dry run."""
    return bool(body.pop("dry_run") or query["dry_run"])


class ManySchema(ActionSchema):
    """Filters for a bulk operation. At least one is required, and none may be blank."""

    filters: tuple[str, ...] = ("q", "state", "target", "label")

    q = VisibleText(200, metadata={"description": "Part of the name or description."})
    state = Choice(TaskState, metadata={"description": "Only tasks in this state."})
    target = VisibleText(255, metadata={"description": "Only tasks with this target."})
    label = Labels()

    @ma.validates("label")
    def _check_keys(self, labels: list[tuple[str, str]], **_: Any) -> None:
        if any(blanks.is_blank(key) for key, _value in labels):
            raise ma.ValidationError("Must be key:value, and the key must not be blank.")

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_filters(self, data: Fields, **_: Any) -> None:
        if data.keys().isdisjoint(self.filters):
            raise ma.ValidationError(f"Use at least one of {', '.join(self.filters)}.", "q")


class PauseManySchema(ManySchema, PauseSchema):
    """Filters for tasks to pause, and a note."""

    empty_body = False


class ResumeManySchema(ManySchema, ResumeFromSchema):
    """Filters for tasks to resume, and how to treat missed slots."""

    empty_body = False
    filters = (*ManySchema.filters, "note")
    note = VisibleText(1000, metadata={"description": "Exact note of paused tasks."})


class AffectedTaskSchema(Schema):
    """A task that an action would change."""

    id = fields.UUID(allow_none=True, metadata={"description": "null if the task would be created."})
    name = fields.String(metadata={"description": "The name of the task."})
    note = fields.String(allow_none=True, metadata={"description": "The note of its pause."})


class WarningsSchema(Schema):
    """A result whose `warnings` are absent if there are none."""

    @ma.post_dump
    def _omit_empty(self, data: dict[str, Any], **_: Any) -> dict[str, Any]:
        if not data.get("warnings"):
            data.pop("warnings", None)
        return data


class DoneManySchema(WarningsSchema, ResultSchema):
    """Number of affected tasks, and whether there are more."""

    tasks = fields.Integer(metadata={"description": "Number of affected tasks."})
    more = fields.Boolean(metadata={"description": "Whether more tasks match. Repeat the request for these."})
    total = fields.Integer(metadata={"description": f"Number of tasks including those beyond this call. {ONLY_DRY}"})
    items = fields.List(fields.Nested(AffectedTaskSchema), metadata={"description": ONLY_DRY})
    warnings = fields.List(
        fields.String(),
        metadata={"description": "Why resumed tasks, or waits for deleted tasks, may not work. Absent without any."},
    )


class RunFilterSchema(ActionSchema):
    """Filters for an action on runs."""

    task_id = TaskId(metadata={"description": "Only runs of this task."})
    since = Time(metadata={"description": "Earliest scheduled time."})
    until = Time(metadata={"description": "Latest scheduled time."})


class RetryManySchema(RunFilterSchema):
    """Which failed runs to retry, and how fast."""

    state = Choice(
        (RunState.FAILED,),
        load_default=str(RunState.FAILED),
        metadata={"description": "Only failed runs can be retried together."},
    )
    respect_overlap = Boolean(
        load_default=False,
        metadata={"description": "Execute the runs of a task one at a time, unless its overlap policy is allow."},
    )
    skip_repeated = Boolean(
        load_default=False,
        metadata={"description": "Leave out a run if its retry with other arguments has succeeded or is still open."},
    )
    per_second = Number(
        allow_none=True,
        load_default=None,
        validate=validate.Range(min=0.001, max=10_000),
        metadata={"description": "How many runs start per second. null: as many as half of the processes can execute."},
    )


class CancelManySchema(RunFilterSchema):
    """Which open runs to cancel."""

    state = Choice(sorted(OPEN), metadata={"description": "Only runs in this state."})

    @ma.validates_schema
    def _require_filter(self, data: Fields, **_: Any) -> None:
        if not data.keys() - {"dry_run", "as_of"}:
            raise ma.ValidationError("Select the runs by state, task_id, since or until.", "state")


class AffectedRunSchema(Schema):
    """A run that an action would change."""

    id = fields.UUID(metadata={"description": "The ID of the run."})
    task_id = fields.UUID(metadata={"description": "The ID of its task."})
    task_name = fields.String(metadata={"description": "The name of its task."})
    scheduled_for = Time(metadata={"description": "Its slot."})


class CancelledSchema(ResultSchema):
    """The result of a bulk cancellation."""

    runs = fields.Integer(metadata={"description": "Number of cancelled runs, or of matching runs for a dry run."})
    more = fields.Boolean(metadata={"description": "Whether more runs match. Repeat the request for these."})
    items = fields.List(fields.Nested(AffectedRunSchema), metadata={"description": ONLY_DRY})


class RetriedSchema(WarningsSchema, ResultSchema):
    """The result of a bulk retry."""

    runs = fields.Integer(metadata={"description": "Number of retried runs, or of matching runs for a dry run."})
    more = fields.Boolean(
        metadata={"description": f"Whether there are more than these {bulk_retries.MAX_RUNS:,} runs."}
    )
    repeated = fields.Integer(
        metadata={"description": "Only for a dry run: how many of these runs `skip_repeated` would leave out."}
    )
    warnings = fields.List(
        fields.String(), metadata={"description": "The waits that have timed out for these runs. Absent without any."}
    )
    items = fields.List(fields.Nested(AffectedRunSchema), metadata={"description": ONLY_DRY})
