"""`/incidents`: failing, late and paused tasks."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from app import db, queries
from app.models import Incident
from app.monitoring import dismissals
from app.notifications import deliveries
from web.access import auth
from web.blueprint import Blueprint
from web.schemas import common as web_schemas

Fields = dict[str, Any]

blp = Blueprint("incidents", "Failing, late and paused tasks.")


@blp.view("GET", "/incidents")
@blp.arguments(web_schemas.IncidentsQuerySchema, location="query")
@blp.response(200, web_schemas.IncidentPageSchema)
def index(query: Fields) -> queries.Page[Any]:
    """List incidents, newest first: tasks that failed, were late, missed runs or were paused by Punctual."""
    with auth.transaction() as session:
        page: queries.Page[Any] = queries.incidents(session, **query)
        notified = deliveries.of_incidents(session, page.items)
    return replace(page, items=[_with_deliveries(each, notified) for each in page.items])


@blp.view("POST", "/incidents/<uuid:incident_id>/dismiss")
@blp.response(200, web_schemas.IncidentSchema)
@blp.error_responses(404, 409)
def dismiss(incident_id: UUID) -> SimpleNamespace:
    """Close an incident about late or missed runs, or about a task that is finished or has no schedule.

    Only paging services are notified, to close their alerts. Repeating this changes nothing.
    """
    with auth.transaction() as session:
        incident = dismissals.dismiss(session, db.now(session), incident_id)
        notified = deliveries.of_incidents(session, [incident])
    return _with_deliveries(incident, notified)


def _with_deliveries(incident: Incident, notified: dict[UUID, list[deliveries.Delivery]]) -> SimpleNamespace:
    return SimpleNamespace(**vars(incident), details=incident.details, deliveries=notified[incident.id])
