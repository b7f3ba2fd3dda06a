"""Schemas for the earlier versions of a task, and for the request to restore one."""

from typing import Any

import marshmallow as ma
from marshmallow import fields

from app import redaction
from app.models import TaskVersion
from app.schemas import Schema
from app.schemas.fields import Integer, Time
from app.schemas.tasks import MAX_COUNT
from app.tasks.history import versions


class ChangedValueSchema(Schema):
    """A value that changed. If only a secret changed, both values are equal."""

    path = fields.List(
        fields.String(),
        metadata={"description": "The field, and the keys inside of it.", "example": ["kwargs", "url"]},
    )
    before = fields.Raw(allow_none=True, metadata={"description": "The earlier value. null if there was none."})
    after = fields.Raw(allow_none=True, metadata={"description": "The new value. null if it was removed."})


class VersionSchema(Schema):
    """An earlier definition of a task, and the change that replaced it. Secrets are masked for every role."""

    version = fields.Integer(
        metadata={"description": "The `version` of the task before the change. A pause also counts, so there are gaps."}
    )
    definition = fields.Dict(metadata={"description": "The fields of the task that clients set."})
    replaced_at = Time(metadata={"description": "When the task was changed."})
    replaced_by = fields.String(metadata={"description": "The name of the key, person or app that changed it."})
    changes = fields.List(fields.Nested(ChangedValueSchema), metadata={"description": "The values that were changed."})

    @ma.pre_dump
    def _mask(self, row: TaskVersion, **_: Any) -> dict[str, Any]:
        return {
            "version": row.version,
            "definition": redaction.mask_fields(row.definition),
            "replaced_at": row.replaced_at,
            "replaced_by": row.replaced_by,
            "changes": [each._asdict() for each in versions.changes(row)],
        }


class VersionsSchema(Schema):
    """The earlier versions of a task."""

    items = fields.List(fields.Nested(VersionSchema), metadata={"description": "The versions, newest first."})


class RestoreSchema(Schema):
    """A request to restore a task."""

    empty_body = True
    version = Integer(
        1,
        MAX_COUNT,
        allow_none=True,
        load_default=None,
        metadata={"description": "An earlier version. Without it, a deleted task returns as it was."},
    )
