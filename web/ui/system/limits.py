"""The page of limits."""

from typing import Any

import flask

from app import db, errors, schemas
from app.runs import limits
from punctual.errors import error_lines
from web.access import auth
from web.schemas.limits import LimitNameSchema, NewLimitSchema
from web.ui import form_values
from web.ui.rendering import blp, page, redirect


@blp.get("/limits")
def all_limits() -> flask.Response:
    """List the limits, with a form to create or change one."""
    return _limits()


@blp.post("/limits")
def put_limit() -> flask.Response:
    """Create or change a limit. If the input is invalid, show the form again with the errors."""
    form = flask.request.form
    try:
        name = schemas.load(LimitNameSchema(), {"name": form.get("name", "").strip()})["name"]
        parsed = {
            field: form_values.parse_json(form.get(field) or "null", field) for field in ("concurrency", "per_second")
        }
        fields = schemas.load(NewLimitSchema(), parsed)
    except errors.Invalid as exc:
        return _limits(status=422, problems=error_lines(exc.errors), typed=form)
    with auth.transaction() as session:
        limits.save(session, db.now(session), name, fields)
    return redirect(f"Limit {name} saved.", flask.url_for("ui.all_limits"))


@blp.post("/limits/<string:name>/delete")
def delete_limit(name: str) -> flask.Response:
    """Delete a limit."""
    with auth.transaction() as session:
        limits.remove(session, db.now(session), name)
    return redirect(f"Limit {name} deleted.", flask.url_for("ui.all_limits"))


def _limits(status: int = 200, **values: Any) -> flask.Response:
    with auth.transaction() as session:
        usage = limits.usage(session)
    selected = (vars(limit) for limit in usage if limit.name == flask.request.args.get("name"))
    return page("limits", status, **{"problems": [], "typed": next(selected, {}), "limits": usage} | values)
