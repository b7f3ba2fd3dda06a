"""`/keys`: create, list and revoke API keys."""

from typing import Any

from app import db, models, queries
from app.access import api_keys
from web.access import auth, identity
from web.blueprint import Blueprint
from web.schemas import access, common

Fields = dict[str, Any]

blp = Blueprint("keys", "API keys.")


@blp.view("POST", "/keys", stores_response=False)
@blp.arguments(access.NewKeySchema)
@blp.response(201, access.MadeKeySchema)
def create(fields: Fields) -> api_keys.NewKey:
    """Create a key.

    The response is the only one that contains it.
    """
    with auth.transaction() as session:
        return api_keys.create(session, db.now(session), fields)


@blp.view("GET", "/keys")
@blp.arguments(common.PageQuerySchema, location="query")
@blp.response(200, access.KeyPageSchema)
def index(query: Fields) -> queries.Page[models.ApiKey]:
    """List keys, newest first, without their secret part."""
    with auth.transaction() as session:
        return queries.api_keys(session, **query)


@blp.view("DELETE", "/keys/<string:key_id>")
@blp.response(204)
@blp.error_responses(404)
def revoke(key_id: str) -> None:
    """Revoke a key permanently.

    It is rejected everywhere within 5 seconds.
    """
    with auth.transaction() as session:
        api_keys.revoke(session, db.now(session), key_id)
    identity.remove_from_cache(key_id)
