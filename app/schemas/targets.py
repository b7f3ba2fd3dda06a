"""The response schema of targets, the functions that tasks can call."""

from typing import Any

import marshmallow as ma
from marshmallow import fields

from app import queries
from app.schemas import signatures
from app.schemas.fields import Time
from app.schemas.schema import Fields, Schema


class ParameterSchema(Schema):
    """A parameter of a target's function."""

    name = fields.String(metadata={"description": "The name of the parameter."})
    kind = fields.String(
        metadata={
            "description": "Whether it is passed by position, by name or both, in the terms of Python's `inspect`.",
            "enum": [*signatures.KINDS],
        }
    )
    default = fields.String(
        allow_none=True, metadata={"description": "Its default as Python code. null if the argument is required."}
    )
    annotation = fields.String(allow_none=True, metadata={"description": "Its type annotation as Python code."})


class TargetSchema(Schema):
    """A function that tasks can call."""

    name = fields.String(metadata={"description": "The name that tasks use as their `target`."})
    queue = fields.String(
        metadata={"description": "The queue that the function declares, or to which its app routes it."}
    )
    signature = fields.String(metadata={"description": "The signature of the function as Python code."})
    parameters = fields.List(
        fields.Nested(ParameterSchema),
        allow_none=True,
        metadata={"description": "The parameters of the function. null if they are unknown."},
    )
    documentation = fields.String(metadata={"description": "The first paragraph of the function's docstring."})
    last_seen_at = Time(metadata={"description": "When a worker last announced it."})
    available = fields.Boolean(metadata={"description": "Whether a live worker has this target."})

    @ma.pre_dump
    def _flatten(self, detail: queries.TargetDetail, **_: Any) -> Fields:
        columns = self.fields.keys() - {"available"}
        return {name: getattr(detail.target, name) for name in columns} | {"available": detail.available}
