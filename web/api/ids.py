"""`GET /ids`: find tasks and runs by a short ID."""

from typing import Any

from app import queries
from web.access import auth
from web.blueprint import Blueprint
from web.schemas import ids as id_schemas

blp = Blueprint("ids", "Short IDs of tasks and runs.")


@blp.view("GET", "/ids")
@blp.arguments(id_schemas.IdQuerySchema, location="query")
@blp.response(200, id_schemas.IdMatchesSchema)
def index(query: dict[str, Any]) -> dict[str, Any]:
    """Find the tasks and runs whose IDs start with a prefix.

    Deleted tasks are included.
    """
    with auth.transaction() as session:
        return {"items": queries.matching_ids(session, **query)}
