"""The page of limits."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import flask

from app import clock, db, errors, schemas
from app.enums import Role
from app.models import Limit
from app.queries import limit_users
from app.runs import limits
from web.access import auth
from web.incoming import lists
from web.schemas.limits import LimitNameSchema, NewLimitSchema
from web.ui import form_values, once, refusals
from web.ui.rendering import blp, page, redirect

NUMBERS = {"concurrency": "Concurrent runs", "per_second": "Starts per second"}
"""The fields of a limit, with their labels."""


@blp.get("/limits")
def all_limits() -> flask.Response:
    """List the limits, with a form to create one, to change the one in `name`, or to delete the one in `delete`."""
    usage, args = _usage(), flask.request.args
    typed: dict[str, Any] = {}
    if changed := usage.get(args.get("name", "")):
        typed = vars(changed) | {"version": _version(changed)}
    deleted = usage.get(args.get("delete", "")) if auth.may(Role.ADMIN) else None
    users = None
    if deleted:
        with suppress(errors.TimedOut, errors.RateLimited):
            users = lists.read(limit_users.find, {"now": clock.now(), "name": deleted.name}, "", fresh=True)
    return page("limits", limits=usage.values(), typed=typed, problems=[], deleted=deleted, users=users)


@blp.post("/limits")
def put_limit() -> flask.Response:
    """Create a limit, or change the `version` that the form has shown. If that fails, show the form again."""
    form = flask.request.form.to_dict()
    try:
        name = once.act(partial(_save, form))
    except (errors.Invalid, errors.Conflict) as exc:
        usage = _usage()
        if form.get("version") and isinstance(exc, errors.Conflict):  # the user has now been warned
            form["version"] = _version(usage.get(form["name"].strip()))
        problems = refusals.lines(exc.errors, NUMBERS) or [exc.message]
        return page("limits", exc.status, limits=usage.values(), typed=form, problems=problems, deleted=None)
    return redirect(f"Limit {name} saved.", flask.url_for("ui.all_limits"))


@blp.post("/limits/<string:name>/delete")
def delete_limit(name: str) -> flask.Response:
    """Delete a limit."""

    def delete() -> str:
        with auth.transaction() as session:
            limits.remove(session, db.now(session), name)
        return f"Limit {name} deleted."

    return redirect(once.act(delete), flask.url_for("ui.all_limits"))


def _save(form: Mapping[str, str]) -> str:
    """Save the form, and return the name of its limit. May raise Invalid or Conflict."""
    name: str = schemas.load(LimitNameSchema(), {"name": form.get("name", "").strip()})["name"]
    numbers = {field: form_values.parse_number(form.get(field, "").strip(), None) for field in NUMBERS}
    fields = schemas.load(NewLimitSchema(), numbers)
    if not any(fields.values()):
        raise errors.Invalid("This would limit nothing. Enter “Concurrent runs”, “Starts per second” or both.")
    with auth.transaction() as session:
        version, limit = form.get("version"), limits.lock(session, name)
        if version and limit is None:
            raise errors.Conflict("Somebody has deleted this limit meanwhile. Save again to create it.")
        if version and version != _version(limit):
            raise errors.Conflict("Somebody has changed this limit meanwhile, see above. Save again to overwrite that.")
        is_new = limits.save(session, db.now(session), name, fields)
        if not (is_new or version):  # checked afterwards, because a missing row cannot be locked
            raise errors.Conflict(f"Limit {name} already exists. Choose another name, or press Change in its row.")
    return name


def _version(limit: Limit | limits.Usage | None) -> str:
    return f"{limit.concurrency} {limit.per_second}" if limit else ""


def _usage() -> dict[str, limits.Usage]:
    with auth.transaction() as session:
        return {limit.name: limit for limit in limits.usage(session)}
