"""Schemas of the requests to pause, resume, run or backfill a task."""

from typing import Any

import marshmallow as ma

from app.schemas.fields import (
    Boolean,
    Choice,
    JsonArray,
    JsonObject,
    Text,
    Time,
)
from app.schemas.schema import Fields, Schema
from app.schemas.tasks import SizedSchema


class PauseSchema(Schema):
    """The note and the end of a pause."""

    empty_body = True
    note = Text(0, 1000, allow_none=True, metadata={"description": "If it is absent, a paused task keeps its note."})
    until = Time(
        allow_none=True,
        metadata={
            "description": "The task resumes automatically at this time, and a run scheduled for this time starts. "
            "Without it, the pause lasts until somebody resumes the task."
        },
    )


class PauseOneSchema(PauseSchema):
    """A request to pause a task."""

    disable = Boolean(
        metadata={"description": "Disable the task instead, as an import does for a disabled entry. Any pause stays."}
    )

    @ma.validates_schema
    def _check_disable(self, data: Fields, **_: Any) -> None:
        if data.get("disable") and (data.get("note") or data.get("until")):
            raise ma.ValidationError("Cannot have a note or an end. Send the pause as a separate request.", "disable")


class ResumeFromSchema(Schema):
    """The choice about the slots of a pause."""

    empty_body = True
    since = Choice(
        ("now", "last"),
        data_key="from",
        load_default=None,
        allow_none=False,
        metadata={
            "description": "`now` skips the runs missed during the pause. With `last`, the `catchup` policy applies "
            "to them. The default is the choice of the task's maintenance, or else `now`."
        },
    )


class ResumeSchema(ResumeFromSchema):
    """A request to resume a task."""

    keep_pause = Boolean(
        metadata={"description": "Only enable a task that an import has disabled. If it also has a pause, that stays."}
    )


class RunNowSchema(SizedSchema):
    """A request for a run. Arguments that are null or absent are those of the task."""

    empty_body = True
    args = JsonArray(
        allow_none=True,
        load_default=None,
        metadata={"description": "Positional arguments for this run, instead of those of the task."},
    )
    kwargs = JsonObject(
        allow_none=True,
        load_default=None,
        metadata={"description": "Keyword arguments for this run, instead of those of the task."},
    )


class BackfillSchema(Schema):
    """A request for runs for past slots, from `since` to `until` inclusive."""

    since = Time(required=True, metadata={"description": "The earliest scheduled time to run."})
    until = Time(required=True, metadata={"description": "The latest scheduled time to run."})

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_order(self, data: Fields, **_: Any) -> None:
        if data["until"] < data["since"]:
            raise ma.ValidationError("Must not be before since.", "until")
