"""Schemas of contacts and deliveries."""

import marshmallow as ma
from marshmallow import fields

from app.notifications import deliveries
from app.schemas import Schema
from app.schemas.fields import Time, VisibleText


class DeliverySchema(ma.Schema):
    """One notification to one contact."""

    run_id = fields.UUID(metadata={"description": "The run that sends it."})
    contact = fields.String(metadata={"description": "A channel, an email address or a webhook, in words."})
    type = fields.String(
        metadata={
            "description": "`incident.opened`, `incident.reminder`, `incident.closed`, `obstacle.found`, `run.ended`"
            " or `test`."
        }
    )
    created_at = Time(metadata={"description": "When the notification was created."})
    state = fields.String(metadata={"description": "The state of the delivery.", "enum": list(deliveries.STATES)})
    error = fields.String(allow_none=True, metadata={"description": "Why its last attempt failed."})


class DeliveriesSchema(ma.Schema):
    """Deliveries of notifications."""

    items = fields.List(fields.Nested(DeliverySchema), metadata={"description": "The deliveries."})


class NotificationsSchema(DeliveriesSchema):
    """The contacts in the settings, and recent deliveries."""

    channels = fields.List(fields.String(), metadata={"description": "The names for `notify.channels`."})
    default_contacts = fields.List(
        fields.String(), metadata={"description": "The contacts of tasks that name none, in words."}
    )


class NotificationTestSchema(Schema):
    """The contacts to test. Without a field, these are the default contacts."""

    empty_body = True
    channel = VisibleText(64, load_default=None, allow_none=True, metadata={"description": "Only this channel."})
    task_id = fields.UUID(load_default=None, allow_none=True, metadata={"description": "The contacts of this task."})
