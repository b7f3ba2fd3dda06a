"""Schemas for lists of tasks, and for requests that change many tasks."""

from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app.enums import Health, TaskState
from app.models import Task
from app.schemas import (
    ListedTaskSchema,
    PauseSchema,
    ResumeSchema,
    Schema,
    TaskSchema,
)
from app.schemas.fields import Boolean, Choice, Integer, Text
from app.tasks import near_misses
from app.tasks.bulk import MAX_BULK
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


NOTE = Text(0, 1000, metadata={"description": "Exact note of paused tasks."})


class TasksQuerySchema(PageQuerySchema, TaskFilterSchema):
    """Filters and page of a list of tasks."""

    search = Text(0, 200, metadata={"description": "Words of the name, description, labels, target, host or program."})
    note = NOTE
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


class BackfilledSchema(Schema):
    """The result of a backfill."""

    runs = fields.Integer(metadata={"description": "New runs. They start within seconds."})


def _items(schema: type[TaskSchema]) -> fields.List[Any]:
    return fields.List(
        fields.Nested(schema),
        required=True,
        validate=validate.Length(min=1, max=MAX_BULK),
        error_messages={"invalid": "Must be an array."},
    )


class BulkSchema(Schema):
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
    owner = Text(
        1,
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


class DryRunSchema(Schema):
    """Whether to only report the effect."""

    dry_run = YesNo(load_default=False)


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


class ManySchema(TaskFilterSchema):
    """Filters for a bulk operation. At least one is required, so that nobody changes all tasks by mistake."""

    filters: tuple[str, ...] = ("q", "state", "target", "label")

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_filters(self, data: Fields, **_: Any) -> None:
        if not any(data.get(name) for name in self.filters):
            raise ma.ValidationError(f"Use at least one of {', '.join(self.filters)}.", "q")


class PauseManySchema(ManySchema, PauseSchema):
    """Filters for tasks to pause, and a note."""

    empty_body = False


class ResumeManySchema(ManySchema, ResumeSchema):
    """Filters for tasks to resume, and how to treat missed slots."""

    empty_body = False
    filters = (*ManySchema.filters, "note")
    note = NOTE


class DoneManySchema(Schema):
    """Number of affected tasks, and whether there are more."""

    tasks = fields.Integer()
    more = fields.Boolean()


class TasksSchema(Schema):
    """Tasks that were created together."""

    items = fields.List(fields.Nested(SavedTaskSchema))


class TaskPageSchema(PageSchema):
    """A page of tasks, newest first."""

    items = fields.List(fields.Nested(ListedTaskSchema))
