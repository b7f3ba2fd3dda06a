"""A program that sends a notification or checks URLs with Apprise. It reads JSON from standard input and prints JSON.

It is a separate process, because Apprise and its libraries log secret URLs, take their proxy only from the
environment, and would keep hundreds of plugins in memory. It imports nothing of Punctual.
"""

import difflib
import json
import re
import signal
import sys
from contextlib import redirect_stdout
from http import HTTPStatus
from typing import Any

import apprise
import requests

SOCKET_TIMEOUT = 15.0
"""Minimum seconds for a connection or an answer. With Apprise's 4 s, a slow service would get messages twice."""

ERROR_CODE = re.compile(r'(?:\{.*"error": ?")?([a-z]+(?:_[a-z]+){1,5})(?:".*)?')
"""A response with a code such as `channel_not_found`. Other bodies are dropped, because they may repeat the URL."""


def send(order: dict[str, Any]) -> dict[str, Any]:
    """Send a notification. Return `outcome`, and facts about the last request that failed."""
    asset = apprise.AppriseAsset(app_id="Punctual", app_desc="Punctual", image_url_mask="", image_url_logo="")
    service: Any = apprise.Apprise.instantiate(order["url"], asset=asset)
    if service is None:
        return {"outcome": "invalid", "similar_scheme": _similar_scheme(order["url"])}
    service.socket_connect_timeout = max(service.socket_connect_timeout, SOCKET_TIMEOUT)
    service.socket_read_timeout = max(service.socket_read_timeout, SOCKET_TIMEOUT)
    service.redirects = False  # a redirect to a sign-in page would count as a delivery
    key_name = next((name for name in ("dedup", "entity_id") if hasattr(service, name)), None)
    is_pager = key_name is not None and hasattr(service, "action")
    alerts = order["alerts"] if is_pager else [] if order["only_pagers"] else [None]
    body = _shorten(service, order["title"], order["body"])
    failure = _watch_requests(order["url"])
    for alert in alerts:
        if is_pager:
            setattr(service, str(key_name), alert)
            service.action = "map"  # a success resolves the alert with this key
        may_ignore_info = getattr(service, "action", None) == "map"
        kind = "warning" if may_ignore_info and order["type"] == "info" else order["type"]
        if not apprise.Apprise(service, asset=asset).notify(body, order["title"], kind, body_format="text"):
            return {"outcome": "failed", **failure}
    return {"outcome": "sent" if alerts else "skipped"}


def check(urls: dict[str, str]) -> dict[str, str | None]:
    """Return the names of the invalid URLs, each with the scheme that was probably meant."""
    return {name: _similar_scheme(url) for name, url in urls.items() if not _is_valid(url)}


def _is_valid(url: str) -> bool:
    try:
        return apprise.Apprise.instantiate(url) is not None
    except Exception:  # noqa: BLE001 - a plugin's parser may raise anything, and the other URLs must still be checked
        return False


def _similar_scheme(url: str) -> str | None:
    """Return one of Apprise's schemes, never a part of the URL."""
    scheme = url.partition(":")[0].lower()
    known = apprise.plugins.N_MGR.schemas()  # type: ignore[no-untyped-call]
    if scheme in known:
        return None
    return next(iter(difflib.get_close_matches(scheme, known, cutoff=0.7)), None)


def _shorten(service: Any, title: str, body: str) -> str:
    """Drop the lines that exceed the service's limit, unless the URL has the option `overflow`.

    By default Apprise sends everything, which the service rejects. Its own truncation cuts through links.
    """
    room = max(service.body_maxlen - len(f"{title}\r\n\n…"), 0)
    if len(body) <= room or service.overflow_mode != apprise.OverflowMode.UPSTREAM:
        return body
    return body[:room].rpartition("\n")[0] + "\n…"


def _watch_requests(url: str) -> dict[str, Any]:
    """Return a dictionary that receives the facts of failed requests, because Apprise returns no status or header."""
    failure: dict[str, Any] = {}
    send_request = requests.Session.send

    def watched(session: requests.Session, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        try:
            response = send_request(session, request, **options)
        except requests.RequestException as exc:
            failure["exception"] = type(exc).__name__
            raise
        match = ERROR_CODE.fullmatch(response.text[:500].strip())
        code = match[1] if match and match[1] not in url else None
        if code or response.status_code >= HTTPStatus.MULTIPLE_CHOICES:
            failure.update(status=response.status_code, code=code, retry_after=response.headers.get("Retry-After", ""))
        if response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
            raise requests.HTTPError  # some plugins would sleep and retry, which is the job of the run
        return response

    requests.Session.send = watched  # type: ignore[method-assign,assignment]
    return failure


def main() -> None:
    order = json.load(sys.stdin)
    signal.alarm(order["timeout"] + 1)  # ends this process even if its parent was killed
    with redirect_stdout(sys.stderr):
        outcome = check(order["check"]) if "check" in order else send(order)
    json.dump(outcome, sys.stdout)


if __name__ == "__main__":
    main()
