"""The schema of an obstacle."""

from marshmallow import fields

from app.schemas.schema import Schema


class ObstacleSchema(Schema):
    """A known reason why runs cannot succeed."""

    kind = fields.String(metadata={"description": "The kind of cause, such as `no_worker`. Releases may add kinds."})
    message = fields.String(metadata={"description": "The cause, in words."})
    remedy = fields.String(metadata={"description": "How to remove the cause."})
