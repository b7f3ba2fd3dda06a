"""`GET /audit`: changes of tasks, runs, keys and limits."""

from typing import Any

from app import models, queries
from web.blueprint import Blueprint
from web.incoming import lists
from web.schemas import access

Fields = dict[str, Any]

blp = Blueprint("audit", "Changes of tasks, runs, keys and limits.")


@blp.view("GET", "/audit")
@blp.arguments(access.AuditQuerySchema, location="query")
@blp.response(200, access.AuditPageSchema)
def index(query: Fields) -> queries.Page[models.AuditEntry]:
    """List changes by people and apps, newest first."""
    return lists.read(queries.audit, query, lists.ENTRIES, fresh=True)
