"""The page of notifications: contacts, tests and recent deliveries."""

from collections.abc import Sequence
from typing import Any

import flask
from sqlalchemy.orm import Session

from app import db, schemas
from app.models import Node
from app.monitoring import nodes
from app.notifications import contacts, deliveries, task_webhooks
from web.access import auth
from web.schemas.notifications import NotificationTestSchema
from web.ui import form_values, once
from web.ui.filters import count
from web.ui.rendering import blp, page, redirect


@blp.get("/notifications")
def notifications() -> flask.Response:
    """List the contacts and the recent deliveries."""
    with auth.transaction() as session:
        channels, defaults = nodes.channels(session), contacts.defaults(session)
        recent = deliveries.recent(session, db.now(session))
        webhooks = task_webhooks.find(session, recent)
    return page("notifications", channels=channels, defaults=defaults, deliveries=recent, webhooks=webhooks)


@blp.post("/notifications/test")
@once.view
def send_test() -> flask.Response:
    """Send a test to a channel, to the contacts of a task, or to the default contacts."""
    schema = NotificationTestSchema()
    form_values.check_action_filters(flask.request.args, schema.fields)
    fields = schemas.load(schema, flask.request.args.to_dict())
    with auth.transaction() as session:
        started = contacts.send_test(session, db.now(session), **fields)
    return redirect(f"Sending a test to {count(len(started), 'contact')}.", flask.url_for("ui.notifications"))


def warnings(session: Session, beats: Sequence[Node]) -> dict[str, Any]:
    """Return the reasons why people may not learn of an incident, for the overview."""
    beat = contacts.announced_by(beats)
    return {
        "channel_warnings": beat.get("channel_warnings", []),
        # a restricted key cannot set the default contacts, and finding its next tasks may read all others
        "lacks_contacts": deliveries.may_see_all(session) and contacts.are_missing(session, beat),
    }
