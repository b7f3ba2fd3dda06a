"""`/notifications`: who is notified, and whether notifications arrive."""

from typing import Any

from app import db
from app.monitoring import nodes
from app.notifications import contacts, deliveries
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.notifications import DeliveriesSchema, NotificationsSchema, NotificationTestSchema

Fields = dict[str, Any]

blp = Blueprint("notifications", "Contacts and deliveries.")


@blp.view("GET", "/notifications")
@blp.response(200, NotificationsSchema)
def index() -> Fields:
    """List the channels, the default contacts and the newest deliveries of the last 7 days."""
    with auth.transaction() as session:
        return {
            "channels": nodes.channels(session),
            "default_contacts": contacts.defaults(session),
            "items": deliveries.recent(session, db.now(session)),
        }


@blp.view("POST", "/notifications/test")
@blp.arguments(NotificationTestSchema, required=False)
@blp.response(202, DeliveriesSchema)
@blp.error_responses(404, 409)
def send_test(fields: Fields) -> Fields:
    """Send a test notification.

    Each contact gets a run with one attempt. Wait for that run to learn the outcome.
    """
    with auth.transaction() as session:
        return {"items": contacts.send_test(session, db.now(session), **fields)}
