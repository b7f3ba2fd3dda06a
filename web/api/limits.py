"""`/limits`: limit how many runs execute at once and how many start per second."""

from typing import Any

from app import db, schemas
from app.runs import limits
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.limits import LimitNameSchema, LimitSchema, LimitsSchema, NewLimitSchema

Fields = dict[str, Any]

blp = Blueprint("limits", "Limits that protect receivers.")


@blp.view("GET", "/limits")
@blp.response(200, LimitsSchema)
def index() -> Fields:
    """List all limits with their running and waiting runs."""
    with auth.transaction() as session:
        return {"items": limits.usage(session)}


@blp.view("PUT", "/limits/<string:name>")
@blp.arguments(NewLimitSchema)
@blp.response(200, LimitSchema)
@blp.alt_response(201, schema=LimitSchema)
def put(fields: Fields, name: str) -> tuple[limits.Usage, int]:
    """Create or change a limit.

    The change applies within a second.
    """
    schemas.load(LimitNameSchema(), {"name": name})
    with auth.transaction() as session:
        is_new = limits.save(session, db.now(session), name, fields)
        usage = next(limit for limit in limits.usage(session) if limit.name == name)
    return usage, 201 if is_new else 200


@blp.view("DELETE", "/limits/<string:name>")
@blp.response(204)
@blp.error_responses(404)
def delete(name: str) -> None:
    """Delete a limit.

    Its waiting runs start immediately. Tasks keep its name, which has no effect until a limit has this name again.
    """
    with auth.transaction() as session:
        limits.remove(session, db.now(session), name)
