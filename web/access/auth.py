"""Authorize clients. `RULES` lists the role that each endpoint requires.

API clients send a key with each request (`identity`). The pages ask for it once and start a session (`sessions`).
"""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import flask
from sqlalchemy.orm import Session

from app import clock, db, errors, settings, shards
from app.access import api_keys
from app.access.actors import Actor
from app.db import replica
from app.enums import Role, Via
from web.access import identity, routes, sessions
from web.oidc import config as oidc_config

API = "/api/v1/"
PAGES = "ui"
"""Views of this blueprint authenticate with a session instead of a key."""

PUBLIC: dict[str, Role | None] = dict.fromkeys(
    (
        "api-docs.openapi_json",
        "api-docs.openapi_swagger_ui",
        "bootstrap.static",
        "docs.asset",
        "health.process",
        "health.stores",
        "metrics.show",
        "ui.begin_sign_on",
        "ui.calendar",  # its address is signed
        "ui.finish_sign_on",
        "ui.sign_in",
        "ui.static",
    )
)
VIEWER = dict.fromkeys(
    (
        "calendars.index",
        "calendars.show",
        "cluster.show",
        "forecast.show",
        "ids.index",
        "incidents.index",
        "limits.index",
        "notifications.index",
        "runs.index",
        "runs.output",
        "runs.show",
        "schedules.preview",
        "stats.show",
        "targets.index",
        "targets.index_secrets",
        "tasks.export",
        "tasks.index",
        "tasks.runs",
        "tasks.search",
        "tasks.show",
        "tasks.show_named",
        "tasks.upcoming",
        "ui.all_calendars",
        "ui.all_limits",
        "ui.all_runs",
        "ui.all_tasks",
        "ui.cluster",
        "ui.forecast",
        "ui.incidents",
        "ui.notifications",
        "ui.overview",
        "ui.search_manual",
        "ui.show_calendar",
        "ui.show_maintenance",
        "ui.show_manual",
        "ui.show_output",
        "ui.show_pipeline",
        "ui.show_run",
        "ui.show_task",
        "ui.sign_out",
    ),
    Role.VIEWER,
)
OPERATOR = dict.fromkeys(
    (
        "incidents.dismiss",
        "notifications.send_test",
        "runs.cancel",
        "runs.cancel_many",
        "runs.retry",
        "runs.retry_many",
        "tasks.backfill",
        "tasks.pause",
        "tasks.pause_many",
        "tasks.resume",
        "tasks.resume_many",
        "tasks.run",
        "tasks.skip",
        "tasks.unskip",
        "ui.backfill_task",
        "ui.cancel_run",
        "ui.cancel_runs",
        "ui.dismiss_cause",
        "ui.dismiss_failure",
        "ui.pause_all",
        "ui.pause_task",
        "ui.resume_all",
        "ui.resume_task",
        "ui.retry_run",
        "ui.retry_runs",
        "ui.run_task",
        "ui.send_test",
        "ui.show_changes",
        "ui.skip_slot",
        "ui.unskip_slot",
        "versions.index",
        "ui.change_selected_tasks",  # deleting also requires the role editor, which the view checks
    ),
    Role.OPERATOR,
)
EDITOR = dict.fromkeys(
    (
        "calendars.delete",
        "calendars.put",
        "schedules.read_days",
        "sources.release",
        "sources.renew_lease",
        "sources.report",
        "sources.sync",
        "tasks.change",
        "tasks.change_named",
        "tasks.create",
        "tasks.create_many",
        "tasks.delete",
        "tasks.delete_many",
        "tasks.delete_named",
        "tasks.import_many",
        "tasks.put_named",
        "ui.change_calendar",
        "ui.change_task",
        "ui.create_calendar",
        "ui.create_task",
        "ui.delete_calendar",
        "ui.delete_task",
        "ui.deleted_tasks",
        "ui.edit_calendar",
        "ui.edit_task",
        "ui.save_arguments",
        "ui.new_calendar",
        "ui.new_task",
        "ui.restore_task",
        "ui.restore_tasks",
        "versions.restore",
    ),
    Role.EDITOR,
)
ADMIN = dict.fromkeys(
    (
        "audit.index",
        "cluster.confirm_clock",
        "keys.create",
        "keys.index",
        "keys.revoke",
        "limits.delete",
        "limits.put",
        "ui.all_keys",
        "ui.audit",
        "ui.create_key",
        "ui.delete_limit",
        "ui.put_limit",
        "ui.revoke_key",
    ),
    Role.ADMIN,
)
RULES: Mapping[str, Role | None] = {**PUBLIC, **VIEWER, **OPERATOR, **EDITOR, **ADMIN}
"""The role that each endpoint requires. None: no key is needed. Endpoints that are not listed reject every request."""

REQUIRED_SETTINGS = ("SECRET_KEY", "PUNCTUAL_ADMIN_KEY")
"""Settings that web needs to start."""


def identify() -> None:
    """Identify the client before anything else is done with the request.

    Raise Unavailable if PostgreSQL is down and this process has not cached the key.
    """
    flask.g.actor = None
    if _is_public():
        return
    if flask.request.blueprint == PAGES:
        flask.g.actor = sessions.actor()
    else:
        flask.g.actor = identity.actor_of_key(identity.bearer(flask.request.headers.get("Authorization", "")), Via.API)


def check_access() -> None:
    """Check that the client may call the endpoint.

    Raise Unauthorized without a valid key or session, and Forbidden if the role is not sufficient.
    """
    if _is_public():
        return
    if actor() is None:
        raise errors.Unauthorized
    endpoint = flask.request.endpoint
    if endpoint is None:
        return
    role = RULES.get(endpoint)
    if role is None:
        raise errors.Forbidden("This endpoint has no access rule, so it rejects every request.")
    require_role(role)


def _is_public() -> bool:
    """Whether a request needs no key.

    Unknown addresses below the API need one, so that an unauthenticated client cannot find out which exist.
    """
    endpoint = flask.request.endpoint
    exists = endpoint is not None or flask.request.path.startswith(API)
    return not exists or endpoint in PUBLIC or _is_preflight()


def _is_preflight() -> bool:
    """Whether a browser asks if another origin may call the API. It sends no key, and Flask answers without a view."""
    is_asking = flask.request.method == "OPTIONS" and "Access-Control-Request-Method" in flask.request.headers
    return is_asking and flask.request.path.startswith(API) and bool(settings.load().PUNCTUAL_CORS_ORIGINS)


def actor() -> Actor | None:
    """Return the client of this request, or None if it did not have to authenticate."""
    client: Actor | None = flask.g.get("actor")
    return client


@contextmanager
def transaction() -> Iterator[Session]:
    """Open a transaction on behalf of the request's client, or join the one that is already open."""
    outer: Session | None = flask.g.get("session")
    if outer is not None:
        yield outer
        return
    with routes.transaction(actor()) as session:
        flask.g.session = session
        try:
            yield session
        finally:
            flask.g.session = None
    if flask.request.method == "POST" and flask.request.blueprint == PAGES:
        flask.session["wrote"] = int(clock.now().timestamp())


@contextmanager
def bulk_transaction() -> Iterator[Session]:
    """Open a transaction that may take longer, because it changes up to 1,000 objects."""
    with transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        yield session


@contextmanager
def reading() -> Iterator[Session]:
    """Open a read-only transaction for lists and statistics, on the replica if there is one.

    After a change in the pages, the same person reads from the primary for as long as the replica may lag.
    """
    with _reading() as session, shards.everywhere(session):
        yield session


@contextmanager
def _reading() -> Iterator[Session]:
    outer: Session | None = flask.g.get("session")
    wrote = flask.session.get("wrote") if flask.request.blueprint == PAGES else None
    if outer is not None:
        yield outer
    elif isinstance(wrote, int | float) and clock.now().timestamp() - wrote <= replica.MAX_LAG + 1:
        with replica.on_primary(actor=actor()) as session:
            yield session
    else:
        with replica.reading(actor=actor()) as session:
            yield session


def is_known_client() -> bool:
    """Whether this process has validated the request's key before, or signed its session. Needs no query."""
    if flask.request.blueprint == PAGES:
        return sessions.exists()
    text = identity.bearer(flask.request.headers.get("Authorization", ""))
    if text is None:
        return False
    parsed_key = api_keys.parse(text)
    key = identity.cache.last(parsed_key[0]) if parsed_key else None
    if parsed_key is None or key is None:
        return identity.matches_any(text, settings.load().admin_keys)
    return api_keys.accepts_secret(key, parsed_key[1], clock.now())


def may(role: str) -> bool:
    """Whether the client has at least this role."""
    client = flask.g.get("actor")
    return client is not None and client.role.includes(Role(role))


def require_role(role: Role) -> None:
    """Raise Forbidden unless the client has at least this role."""
    if not may(role):
        holder = "You have" if flask.request.blueprint == PAGES else "Your key has"
        raise errors.Forbidden(f"This requires the role {role}. {holder} the role {flask.g.actor.role}.")


def require_secrets() -> None:
    """Exit with an error message if a secret that web needs is not set, or the sign-in is misconfigured."""
    config = settings.load()
    try:
        if not config.secret_keys:
            settings.Settings.read(settings.start_environment())  # raises why `load` has left out the keys
        for name in REQUIRED_SETTINGS:
            if getattr(config, name) is None:
                variable = settings.PREFERRED_NAMES.get(name, name)
                sys.exit(f"punctual: {variable} is not set. The web process requires it.")
        oidc_config.check(config)
    except ValueError as exc:
        sys.exit(f"punctual: {exc}")
