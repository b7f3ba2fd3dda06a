"""Schemas of limits."""

import marshmallow as ma
from marshmallow import fields, validate

from app.schemas import LIMIT, LIMIT_RULE, Schema
from app.schemas.fields import Integer, Number, Text, Time


class LimitNameSchema(Schema):
    """The name of a limit."""

    name = Text(
        pattern=LIMIT, error_messages={"pattern": LIMIT_RULE}, metadata={"description": "The name of the limit."}
    )


class NewLimitSchema(Schema):
    """A limit for the runs of all tasks that name it."""

    concurrency = Integer(
        1, 100_000, load_default=None, allow_none=True, metadata={"description": "Maximum number of concurrent runs."}
    )
    per_second = Number(
        load_default=None,
        allow_none=True,
        validate=validate.Range(min=0.00001, max=10_000),
        metadata={"description": "Maximum number of attempts that start per second, such as 0.5 for one in 2 s."},
    )


class LimitSchema(NewLimitSchema):
    """A limit and its runs."""

    name = fields.String(metadata={"description": "The name of the limit."})
    paused_until = Time(
        allow_none=True, metadata={"description": "No run starts before, because the receiver asked for a pause."}
    )
    running = fields.Integer(metadata={"description": "Runs that count toward its concurrency."})
    waiting = fields.Integer(metadata={"description": "Runs that wait for it."})
    waiting_since = Time(allow_none=True, metadata={"description": "Since when the oldest of them waits."})


class LimitsSchema(ma.Schema):
    """All limits by name."""

    items = fields.List(fields.Nested(LimitSchema), metadata={"description": "The limits."})
