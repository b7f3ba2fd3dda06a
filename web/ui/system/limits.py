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
from web.ui import edits, form_values, once, refusals
from web.ui.rendering import blp, page, redirect

NUMBERS = {"concurrency": "Concurrent runs", "per_second": "Starts per second"}
"""The fields of a limit, with their labels."""


@blp.get("/limits")
def all_limits() -> flask.Response:
    """List the limits, with a form to create one, to change the one in `name`, or to delete the one in `delete`."""
    usage, args = _usage(), flask.request.args
    typed: dict[str, Any] = {}
    if changed := usage.get(args.get("name", "")):
        typed = vars(changed) | {"shown": edits.shown(_numbers(changed))}
    deleted = usage.get(args.get("delete", "")) if auth.may(Role.ADMIN) else None
    users = None
    if deleted:
        with suppress(errors.TimedOut, errors.RateLimited):
            users = lists.read(limit_users.find, {"now": clock.now(), "name": deleted.name}, "", fresh=True)
    return page("limits", limits=usage.values(), typed=typed, problems=[], deleted=deleted, users=users)


@blp.post("/limits")
def put_limit() -> flask.Response:
    """Create a limit, or change it if the form has the field `shown`. If that fails, show the form again."""
    form = flask.request.form.to_dict()
    try:
        name = once.act(partial(_save, form))
    except edits.Overwrites as exc:
        sentence = exc.sentence("limit", [NUMBERS[name] for name in exc.names])
        return _refuse(exc.status, form | {"shown": exc.shown}, [sentence])
    except errors.Conflict as exc:
        return _refuse(exc.status, form | {"shown": ""}, [exc.message])
    except errors.Invalid as exc:
        return _refuse(exc.status, form, refusals.lines(exc.errors, NUMBERS) or [exc.message])
    return redirect(f"Limit {name} saved.", flask.url_for("ui.all_limits"))


@blp.post("/limits/<string:name>/delete")
@once.view
def delete_limit(name: str) -> flask.Response:
    """Delete a limit."""
    with auth.transaction() as session:
        limits.remove(session, db.now(session), name)
    return redirect(f"Limit {name} deleted.", flask.url_for("ui.all_limits"))


def _save(form: Mapping[str, str]) -> str:
    """Save the form, and return the name of its limit. May raise Invalid, Conflict or Overwrites."""
    name: str = schemas.load(LimitNameSchema(), {"name": form.get("name", "").strip()})["name"]
    numbers = {field: form_values.parse_number(form.get(field, "").strip(), None) for field in NUMBERS}
    fields = schemas.load(NewLimitSchema(), numbers)
    with auth.transaction() as session:
        if shown := form.get("shown"):
            limit = limits.lock(session, name)
            if limit is None:
                raise errors.Conflict("Somebody else has deleted this limit. Save again to create it.")
            current = _numbers(limit)
            fields = current | {field: fields[field] for field in edits.edited(shown, fields, current)}
        if not any(fields.values()):
            raise errors.Invalid("This would limit nothing. Enter “Concurrent runs”, “Starts per second” or both.")
        is_new = limits.save(session, db.now(session), name, fields)
        if not (is_new or shown):  # checked afterwards, because a missing row cannot be locked
            raise errors.Conflict(f"Limit {name} already exists. Choose another name, or press Change in its row.")
    return name


def _numbers(limit: Limit | limits.Usage) -> dict[str, Any]:
    return {field: getattr(limit, field) for field in NUMBERS}


def _refuse(status: int, typed: Mapping[str, str], problems: list[str]) -> flask.Response:
    return page("limits", status, limits=_usage().values(), typed=typed, problems=problems, deleted=None)


def _usage() -> dict[str, limits.Usage]:
    with auth.transaction() as session:
        return {limit.name: limit for limit in limits.usage(session)}
