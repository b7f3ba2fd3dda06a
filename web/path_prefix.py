"""Serves the app under the path of PUNCTUAL_PUBLIC_URL, whether a proxy strips that prefix or passes it on.

A request from a stripping proxy may look exactly like a direct one. So all links have the prefix, and all routes answer
with and without it.
"""

from collections.abc import Iterable
from urllib.parse import urlsplit
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

import flask
from werkzeug.routing import Map

from app import settings

METRICS = "/metrics"
"""Never served with the prefix, because that would be a way around a proxy's rule against it."""

_PREFIX_KEY = "punctual.path_prefix"


class PathPrefix:
    """WSGI middleware that moves the prefix to SCRIPT_NAME, unless the server has set that variable."""

    def __init__(self, app: WSGIApplication, routes: Map, api_path: str) -> None:
        self.app = app
        self.routes = routes
        self.api_path = api_path

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        prefix = _configured()
        if prefix and not environ.get("SCRIPT_NAME"):
            environ["PATH_INFO"] = self._without(prefix, environ.get("PATH_INFO", ""))
            environ["SCRIPT_NAME"] = environ[_PREFIX_KEY] = prefix
        return self.app(environ, start_response)

    def _without(self, prefix: str, path: str) -> str:
        """Remove the prefix from a path. A prefix such as /tasks may also be the start of a route, which must stay."""
        if path == prefix and not self._is_route(path):
            return "/"
        rest = path.removeprefix(prefix)
        if not path.startswith(f"{prefix}/") or f"/{rest.lstrip('/')}" == METRICS:  # the router ignores extra slashes
            return path
        if self._is_route(rest) or not self._is_route(path):
            return rest
        return path

    def _is_route(self, path: str) -> bool:
        routes = self.routes.bind("")
        return path.startswith(self.api_path) or any(routes.test(path, method) for method in ("GET", "POST"))


def public() -> str:
    """Return the prefix if this request names the public host. Otherwise its browser may use paths without it."""
    prefix: str = flask.request.environ.get(_PREFIX_KEY, "")
    if not prefix:
        return ""
    url = urlsplit(settings.load().PUNCTUAL_PUBLIC_URL)
    # nginx's `$host` has no port
    is_public = flask.request.host.lower() in {url.netloc.lower(), url.hostname}
    return prefix if is_public else ""


def cookie_path() -> str:
    """Return the path that keeps cookies from the other apps of the public host."""
    return public() or "/"


def confine(address: str) -> str:
    """Add the prefix to an address that would lead to another app of the public host."""
    prefix = public()
    if f"{urlsplit(address).path}/".startswith(f"{prefix}/"):
        return address
    return prefix + address


def _configured() -> str:
    segments = urlsplit(settings.load().PUNCTUAL_PUBLIC_URL).path.split("/")
    return "".join(f"/{segment}" for segment in segments if segment)
