"""The administrators' pages: API keys and the audit log."""

from collections.abc import Mapping
from typing import Any

import flask

from app import db, errors, queries, schemas
from app.access import api_keys
from app.enums import Action, Subject
from app.runs import limits
from app.schemas import meanings
from web.access import auth, identity
from web.incoming import lists
from web.schemas import access
from web.ui import form_values, once, refusals, rendering
from web.ui.rendering import blp, page, redirect

LIMIT = 50

KEY_LABELS = {"labels": "Labels", "queues": "Queues", "expires_at": "Expires"}
AUDIT_LABELS = {
    "actor": "User",
    "action": "Action",
    "subject": "Type",
    "subject_id": "ID",
    "since": "From",
    "until": "To",
}


@blp.get("/keys")
def all_keys() -> flask.Response:
    """List the keys, with a form to create one."""
    return _keys()


@blp.post("/keys")
def create_key() -> flask.Response:
    """Create a key and show it once. If the input is invalid, show the form again with the errors."""
    form = flask.request.form
    created: list[api_keys.NewKey] = []

    def create() -> str:
        fields = schemas.load(access.NewKeySchema(), _to_json(form))
        with auth.transaction() as session:
            created.append(api_keys.create(session, db.now(session), fields))
        return created[0].key.name  # the result is stored, so it must not be the secret

    try:
        name = once.act(create)
    except errors.Invalid as exc:
        return _keys(status=422, problems=refusals.lines(exc.errors, KEY_LABELS), typed=form)
    if not created:
        message = f"Key {name} was already created. If you have not copied it, revoke it and create another."
        return redirect(message, flask.url_for("ui.all_keys"), "lasting")
    response = _keys(made=created[0])
    response.headers["Cache-Control"] = "no-store"  # the browser's Back button must not show the key again
    return response


@blp.post("/keys/<string:key_id>/revoke")
def revoke_key(key_id: str) -> flask.Response:
    """Revoke a key permanently."""
    with auth.transaction() as session:
        key = api_keys.revoke(session, db.now(session), key_id)
    identity.remove_from_cache(key_id)
    return redirect(f"Key {key.name} revoked.", flask.url_for("ui.all_keys"))


def _to_json(form: Mapping[str, str]) -> dict[str, Any]:
    """Convert the form to the JSON that the API expects."""
    fields = {
        "name": form.get("name", "").strip(),
        "role": form.get("role", ""),
        "queues": _items(form.get("queues", "")) or None,
        "limit": form.get("limit", "").strip() or None,
        "labels": _labels(form.get("labels", "")),
    }
    expires_at = form_values.parse_local_time(form.get("expires_at", ""), rendering.zone().key, "expires_at")
    return fields | ({"expires_at": expires_at} if expires_at else {})


def _items(text: str) -> list[str]:
    """Split a list at its commas. Keep empty items, so that they are rejected: a lone comma must not mean all tasks."""
    return [item.strip() for item in text.split(",")] if text.strip() else []


def _labels(text: str) -> dict[str, str]:
    """Parse the labels that restrict a key. Raise Invalid instead of guessing, because a guess may give more access."""
    items = _items(text)
    parsed = form_values.labels(items)
    if not all(":" in item for item in items):
        raise errors.Invalid(errors={"labels": ["Each must be key:value, such as team:billing."]})
    if len(parsed) < len(items):
        raise errors.Invalid(errors={"labels": ["Must not contain a key twice. Tasks have one value for each."]})
    return parsed


def _keys(status: int = 200, **values: Any) -> flask.Response:
    values = {"problems": [], "typed": {}, "made": None, "roles": meanings.ROLE} | values
    with auth.transaction() as session:
        now = db.now(session)
        keys = queries.api_keys(session, limit=LIMIT, after=flask.request.args.get("after"))
        deleted_limits = limits.unknown_names(session, {key.limit for key in keys.items if key.limit})
    return page("keys", status, keys=keys, now=now, deleted_limits=deleted_limits, **values)


@blp.get("/audit")
def audit() -> flask.Response:
    """List the changes that users and apps made, with old and new values."""
    zone = rendering.zone().key
    query = form_values.with_instants(rendering.query_parameters(), zone)
    filters, problems = form_values.filters(access.AuditQuerySchema(), query, **AUDIT_LABELS)
    filters |= {"limit": LIMIT, "user": filters.pop("actor", None)}
    entries = lists.read(queries.audit, filters, "Narrow the list by user, ID or time.", fresh=True)
    return page(
        "audit",
        entries=entries,
        query=query,
        problems=problems,
        labels=AUDIT_LABELS,
        actions=list(Action),
        subjects=list(Subject),
        times=form_values.period(filters, zone),
    )
