from datetime import UTC, datetime, timedelta
from uuid import uuid4

from flask import Blueprint, abort, request, session

from app import scheduling
from app.models import Notification, db

MAX_SECONDS = 365 * 86400

blueprint = Blueprint("reminders", __name__)


def current_user_id():
    """Treat each session as a user. A real project returns the signed-in user's ID."""
    return session.setdefault("user_id", uuid4().hex)


@blueprint.post("/reminders")
def create_reminder():
    match request.json:
        case {"text": str(text), "seconds": int(seconds)} if 0 <= seconds <= MAX_SECONDS:
            reminder_id = scheduling.remind(
                current_user_id(), text, datetime.now(UTC) + timedelta(seconds=seconds)
            )
            return {"id": reminder_id}, 201
    return abort(400, f"Send 'text', and 'seconds' between 0 and {MAX_SECONDS}.")


@blueprint.delete("/reminders/<int:reminder_id>")
def cancel_reminder(reminder_id):
    if not scheduling.cancel(current_user_id(), reminder_id):
        abort(404)
    return "", 204


@blueprint.get("/notifications")
def list_notifications():
    query = (
        db.select(Notification.text)
        .filter_by(user_id=current_user_id())
        .order_by(Notification.id)
    )
    return list(db.session.scalars(query))
