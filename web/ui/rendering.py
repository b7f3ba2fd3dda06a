"""The blueprint of the pages, and the functions that render a page or redirect to one after an action.

Each template has a block `live` with the parts that change. To refresh a page, the script requests its address with the
header `X-Part`. The response has only this block, or is empty if nothing has changed.
"""

import hashlib
import secrets
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit
from zoneinfo import ZoneInfo

import flask
import jinja2
from flask_bootstrap import Bootstrap5
from flask_wtf import CSRFProtect
from flask_wtf.csrf import CSRFError
from werkzeug.datastructures import MultiDict

from app import clock, errors, queries
from app.schedules import timezones
from web import path_prefix
from web.access import auth
from web.ui import filters

HERE = Path(__file__).parent
LARGE_FORMS: dict[str, tuple[int, str]] = {}
"""The endpoints that accept files, each with its limit in bytes and the message for a larger form."""

MAX_FORM = 256 * 1024
"""Maximum bytes of a form. Arguments may have 32 KiB, and URL encoding can turn one character into nine."""

PART = "X-Part"
"""The request header that selects a block of the template."""

INCIDENTS = "X-Incidents"
"""The response header with the number of tasks that have open incidents, for the navigation and the tab's title."""

BANNER = "X-Banner"
"""The response header with a hash of the maintenance banner. If it changes, the script fetches the banner."""

NOT_SAVED = "Your session had ended, so nothing was saved. Please repeat it."

PARTS = frozenset({"live", "preview", "load", "arguments", "calendars", "banner", "pipeline"})

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; connect-src 'self'; "
    "img-src 'self' data:; "  # Bootstrap embeds its arrows and check marks as data URLs
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

blp = flask.Blueprint(
    "ui", __name__, template_folder=str(HERE / "templates"), static_folder=str(HERE / "static"), static_url_path="/ui"
)
csrf = CSRFProtect()


def register(app: flask.Flask) -> None:
    """Add the pages to the Flask app."""
    app.config |= {
        "BOOTSTRAP_SERVE_LOCAL": True,
        "SEND_FILE_MAX_AGE_DEFAULT": timedelta(days=365),  # `asset` gives a changed file a new address
        "WTF_CSRF_CHECK_DEFAULT": False,  # the API uses no cookies; `check_form` checks the pages
        "WTF_CSRF_SECRET_KEY": [*app.config["SECRET_KEY_FALLBACKS"], app.secret_key],  # the last key signs
        "WTF_CSRF_TIME_LIMIT": None,  # a form stays valid as long as its session
    }
    Bootstrap5(app)
    csrf.init_app(app)
    app.jinja_env.undefined = jinja2.StrictUndefined
    app.jinja_env.trim_blocks = app.jinja_env.lstrip_blocks = True
    app.jinja_env.filters |= filters.FILTERS
    app.jinja_env.tests |= filters.TESTS
    app.jinja_env.globals |= filters.GLOBALS | {
        "may": auth.may,
        "url_with": url_with,
        "asset": asset,
        "cookie_path": path_prefix.cookie_path,
        "random_value": secrets.token_hex,
        "server_time": clock.now,
    }
    app.register_blueprint(blp)
    app.jinja_env.globals["ui"] = app.jinja_env.get_template("ui/_macros.html").module


@blp.before_request
def check_form() -> flask.Response | None:
    """Reject forms of other sites and forms that are too large. May raise Malformed or TooLarge.

    A form of an earlier session leads back to its page, where the script fills it in again.
    """
    limit, advice = LARGE_FORMS.get(flask.request.endpoint or "", (MAX_FORM, None))
    flask.request.max_content_length = flask.request.max_form_memory_size = limit
    if advice and (flask.request.content_length or 0) > limit:
        raise errors.TooLarge(advice)
    try:
        csrf.protect()
    except CSRFError as exc:
        if is_from_own_page() and PART not in flask.request.headers:
            return redirect(NOT_SAVED, form_page() or flask.url_for("ui.overview"), "lasting unsaved")
        raise errors.Malformed(
            "This form belongs to an expired session. Go back, reload the page and send it again."
        ) from exc
    return None


@blp.after_request
def add_security_headers(response: flask.Response) -> flask.Response:
    """Add headers so that pages load only our own files, cannot be framed, and are not cached without a check."""
    response.headers["Content-Security-Policy"] = CONTENT_SECURITY_POLICY
    if flask.request.endpoint != "ui.static":
        response.headers.setdefault("Cache-Control", "no-cache, private")
        response.vary.add(PART)
        response.vary.add("Cookie")
    return response


def page(template: str, status: int = 200, **values: Any) -> flask.Response:
    """Render a page, or only the block that the request selects."""
    app = flask.current_app
    template_ = app.jinja_env.get_template(f"ui/{template}.html")
    block = flask.request.headers.get(PART)
    if auth.actor() and template != "error":  # the database may be the cause of an error
        _read_frame()
    flask.g.setdefault("incidents", 0)
    if block in PARTS and block in template_.blocks:
        app.update_template_context(values)
        text = "".join(template_.blocks[block](template_.new_context(values)))
    else:
        text = flask.render_template(template_, **values)
    response = flask.make_response(text, status)
    response.headers[INCIDENTS] = str(flask.g.incidents)
    response.headers[BANNER] = flask.g.get("banner_hash", "")
    if flask.request.method == "GET" and status == 200:  # noqa: PLR2004
        response.add_etag()
        response.make_conditional(flask.request)
    return response


def _read_frame() -> None:
    """Read the number of tasks with incidents and the maintenances, which every page shows."""
    with auth.reading() as session:
        if "incidents" not in flask.g:  # the overview counts them by itself
            flask.g.incidents = sum(each.number for each in queries.affected_tasks(session))
        flask.g.maintenances = queries.maintenances(session)
        if flask.g.maintenances:
            flask.g.active_tasks = queries.count_active(session)
            shown = [(each.note, each.tasks, each.until, each.catches_up) for each in flask.g.maintenances]
            flask.g.banner_hash = hashlib.sha256(repr((shown, flask.g.active_tasks)).encode()).hexdigest()[:12]


def redirect_back(message: str, otherwise: str) -> flask.Response:
    """Return to the page with the submitted form and show a message. `otherwise` is the page if the form names none."""
    return redirect(message, safe_address(flask.request.form.get("back")) or otherwise)


def redirect(message: str, address: str, category: str = "message") -> flask.Response:
    """Redirect to a page and show a message there."""
    flask.flash(message, category)
    return flask.make_response(flask.redirect(address, 303))  # `redirect` returns a plain werkzeug response


def is_from_own_page() -> bool:
    return urlsplit(flask.request.referrer or "").netloc == flask.request.host


def form_page() -> str | None:
    """Return the address of the page whose form the browser sent."""
    return safe_address(urlsplit(flask.request.referrer or "")._replace(scheme="", netloc="").geturl())


def safe_address(address: str | None) -> str | None:
    """Return an address if it is on this site, else None, because a form must not redirect to another host."""
    if not address or not address.startswith("/") or address.startswith(("//", "/\\")):
        return None
    if urlsplit(address).netloc or not address.isprintable():
        return None
    confined = path_prefix.confine(address)
    return confined and _page_of(confined)


def _page_of(address: str) -> str:
    """Return the page for an address. A confirmation has only the address of its action, which lies below its page."""
    path = urlsplit(address).path
    route, routes = unquote(path).removeprefix(flask.request.script_root), flask.current_app.url_map.bind("")
    if routes.test(route, "POST") and not routes.test(route, "GET"):
        return path.rpartition("/")[0] or "/"
    return address


def asset(endpoint: str, name: str) -> str:
    """Return the address of a static file with a hash of its content, so that browsers can cache it permanently."""
    return flask.url_for(endpoint, filename=name, v=_mark(endpoint, name))


@cache
def _mark(endpoint: str, name: str) -> str:
    blueprint = flask.current_app.blueprints[endpoint.partition(".")[0]]
    assert blueprint.static_folder is not None
    return hashlib.sha256((Path(blueprint.static_folder) / name).read_bytes()).hexdigest()[:12]


def zone() -> ZoneInfo:
    """Return the time zone of the browser, which the script stores in a cookie, or UTC."""
    name = flask.request.cookies.get("zone", "")
    return ZoneInfo(name if name in timezones.names() else "UTC")


def query_parameters(args: MultiDict[str, str] | None = None) -> dict[str, Any]:
    """Return the query parameters of this request, or those in `args`, without the empty fields of a form.

    Spaces around a value do not count. `label` is a list. Of any other repeated parameter, the first value counts.
    Names that are options of `flask.url_for` are left out, because links repeat these parameters.
    """
    args = flask.request.args if args is None else args
    values = {name: value.strip() for name, value in args.items()}
    parameters = (values | {"label": [label.strip() for label in args.getlist("label") if label.strip()]}).items()
    return {name: value for name, value in parameters if value and name != "endpoint" and not name.startswith("_")}


def url_with(**changes: Any) -> str:
    """Return the address of this page with changed query parameters. None removes a parameter."""
    parameters = {name: value for name, value in (query_parameters() | changes).items() if value is not None}
    return flask.url_for(flask.request.endpoint or "ui.overview", **parameters | (flask.request.view_args or {}))
