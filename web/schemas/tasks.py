"""Schemas for lists of tasks, and for requests that create or import many tasks."""

from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app.enums import Health, TaskState
from app.models import Task
from app.schemas import (
    BackfillSchema,
    ListedTaskSchema,
    Schema,
    TaskSchema,
)
from app.schemas.fields import Boolean, Choice, Integer, Text, Time, VisibleText
from app.tasks import near_misses
from app.tasks.bulk import MAX_BULK
from web.schemas.bulk import ONLY_DRY, ActionSchema
from web.schemas.common import MAX_BULK_BODY, Labels, PageQuerySchema, PageSchema, YesNo
from web.schemas.old_fields import WithOldFields

Fields = dict[str, Any]


class TaskFilterSchema(Schema):
    """Filters for tasks."""

    q = Text(0, 200, metadata={"description": "Part of the name or description."})
    state = Choice(TaskState)
    target = Text(0, 255)
    label = Labels()


class ExportQuerySchema(TaskFilterSchema):
    """The tasks to export, and how."""

    complete = YesNo(
        load_default=False,
        metadata={"description": "1: with limits, paused states and unmasked arguments. Requires the role `admin`."},
    )


class TasksQuerySchema(PageQuerySchema, TaskFilterSchema):
    """Filters and page of a list of tasks."""

    search = Text(0, 200, metadata={"description": "Words of the name, description, labels, target, host or program."})
    note = Text(0, 1000, metadata={"description": "Exact note of paused tasks."})
    health = Choice(Health)


class SavedTaskSchema(TaskSchema):
    """A task that was just saved."""

    warnings = fields.List(
        fields.String(), dump_only=True, metadata={"description": "Probable mistakes. Absent if there are none."}
    )

    def _row(self, task: Task) -> Fields:
        warnings = near_misses.warnings(task.target, task.args, task.kwargs, task.schedule)
        return super()._row(task) | {"warnings": warnings}

    @ma.post_dump
    def _omit_empty(self, data: Fields, **_: Any) -> Fields:
        if not data["warnings"]:
            del data["warnings"]
        return data


class BackfillRequestSchema(BackfillSchema, ActionSchema):
    """A request for runs for past slots, from `since` to `until` inclusive."""


class BackfilledSchema(Schema):
    """The result of a backfill."""

    runs = fields.Integer(metadata={"description": "New runs. They start within seconds."})
    slots = fields.List(Time(), metadata={"description": ONLY_DRY})


def _items(schema: type[TaskSchema]) -> fields.List[Any]:
    return fields.List(
        fields.Nested(schema),
        required=True,
        validate=validate.Length(min=1, max=MAX_BULK),
        error_messages={"invalid": "Must be an array."},
    )


class BulkSchema(ActionSchema):
    """Tasks to create together."""

    max_body = MAX_BULK_BODY
    items = _items(TaskSchema)

    @ma.pre_load
    def _check_count(self, data: Any, **_: Any) -> Any:
        """Check the number of items before parsing them, because millions of invalid items would block a worker."""
        items = data.get("items")
        if isinstance(items, list) and len(items) > MAX_BULK:
            raise ma.ValidationError(f"Must contain at most {MAX_BULK} tasks.", "items")
        return data


class ImportedTaskSchema(TaskSchema):
    """A task to import. `state`, `note` and `run_count` apply only if it is created."""

    state = Choice((TaskState.ACTIVE, TaskState.PAUSED))
    note = Text(0, 1000, allow_none=True)
    run_count = Integer(0, 2**31 - 1, metadata={"description": "Runs that already count toward `max_runs`."})

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_run_count(self, data: Fields, **_: Any) -> None:
        if data.get("run_count", 0) >= (data["max_runs"] or 1):
            raise ma.ValidationError("Must be less than max_runs.", "run_count")


class ImportSchema(BulkSchema):
    """Tasks to import, each with a name."""

    items = _items(ImportedTaskSchema)
    owner = VisibleText(
        255,
        allow_none=True,
        load_default=None,
        metadata={"description": "Sets the label `owner` of all tasks, and refuses to change tasks of others."},
    )
    prune = Boolean(load_default=False, metadata={"description": "Delete the owner's tasks that are not in the list."})

    @ma.validates_schema
    def _check_prune(self, data: Fields, **_: Any) -> None:
        if data.get("prune") and not data.get("owner"):
            raise ma.ValidationError("Requires owner, because it deletes that owner's tasks.", "prune")

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_names(self, data: Fields, **_: Any) -> None:
        problems: dict[int, Any] = {}
        earlier_names: set[str | None] = {None}
        for index, item in enumerate(data["items"]):
            name = item["name"]
            if name in earlier_names:
                message = "Appears twice." if name else "Is required, because an import finds tasks by name."
                problems[index] = {"name": [message]}
            earlier_names.add(name)
        if problems:
            raise ma.ValidationError({"items": problems})


class DifferenceSchema(Schema):
    """Old and new value of a field."""

    before = fields.Raw(allow_none=True)
    after = fields.Raw(allow_none=True)


class ChangedSchema(Schema):
    """A task that an import updates."""

    name = fields.String()
    fields_ = fields.Dict(
        keys=fields.String(), values=fields.Nested(DifferenceSchema), data_key="fields", attribute="fields"
    )


class ImportedSchema(WithOldFields):
    """The result of an import: created, updated and unchanged tasks."""

    created = fields.List(fields.String())
    updated = fields.List(fields.Nested(ChangedSchema))
    unchanged = fields.List(fields.String())
    deleted = fields.List(fields.String())
    warnings = fields.Dict(
        keys=fields.String(),
        values=fields.List(fields.String()),
        metadata={"description": "Probable mistakes by the name of the task. Absent if there are none."},
    )


class TasksSchema(Schema):
    """Tasks that were created together."""

    items = fields.List(fields.Nested(SavedTaskSchema))


class TaskPageSchema(PageSchema):
    """A page of tasks, newest first."""

    items = fields.List(fields.Nested(ListedTaskSchema))
