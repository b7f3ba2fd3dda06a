"""A program that sends a notification or checks URLs with Apprise. It reads JSON from standard input and prints JSON.

It is a separate process, because Apprise and its libraries log secret URLs, take their proxy only from the
environment, and would keep hundreds of plugins in memory. It imports nothing of Punctual.
"""

import difflib
import json
import re
import signal
import sys
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

import apprise
import requests
from apprise.plugins import discord, jira, ntfy, opsgenie, pagerduty, slack, workflows

ASSET = apprise.AppriseAsset(app_id="Punctual", app_desc="Punctual", image_url_mask="", image_url_logo="")

SOCKET_TIMEOUT = 15.0
"""Minimum seconds for a connection or an answer. With Apprise's 4 s, a slow service would get messages twice."""

ERROR_CODE = re.compile(r'(?:\{.*"error": ?")?([a-z]+(?:_[a-z]+){1,5})(?:".*)?')
"""A response with a code such as `channel_not_found`. Other bodies are dropped, because they may repeat the URL."""

ALERT_KEYS = ("dedup", "entity_id", "thirdparty", "external_id", "alias")
"""The attributes in which Apprise's paging services keep the key that identifies an alert."""

ALERT_APIS = {opsgenie.NotifyOpsgenie: opsgenie.OPSGENIE_API_LOOKUP, jira.NotifyJira: jira.JIRA_API_LOOKUP}
"""The services with Opsgenie's API, and its URL in each region."""

DISCORD_API = re.compile(r"^https://(ptb\.|canary\.)?discord(app)?\.com/api(/v\d+)?/", re.IGNORECASE)
"""The beginnings of Discord's webhook URLs. Apprise accepts none with a subdomain or a version."""

NTFY_MAX_BYTES = 4_000
"""ntfy rejects a text of 4,096 bytes, or turns it into a file."""

NTFY_MAX_JSON = 7_500
"""Apprise sends a file to ntfy if the JSON exceeds 8,000 bytes. A letter outside ASCII takes six or twelve of them."""

TEAMS_MAX_BYTES = 24_000
"""Teams accepts 28 KB including the card around the text, and may count them in UTF-16."""


@dataclass
class Requests:
    """The results of HTTP requests, because Apprise returns no status or header."""

    successes: int = 0
    failure: dict[str, Any] = field(default_factory=dict)
    """Facts about the last request that failed."""


def send(order: dict[str, Any]) -> dict[str, Any]:
    """Send a notification. Return `outcome`, and facts about the last request that failed."""
    service = _service(order["url"])
    if service is None:
        return {"outcome": "invalid", "similar_scheme": _similar_scheme(order["url"])}
    _configure(service, order)
    key_name = alert_key_name(service)
    alerts = order["alerts"]
    if key_name is None:
        alerts = [] if order["only_pagers"] else [None]
    seen = _watch_requests(order["url"], order["text"]["title"] if isinstance(service, slack.NotifySlack) else None)
    for alert in alerts:
        if key_name:
            setattr(service, key_name, alert)
            service.action = "map"  # a success resolves the alert with this key
        seen.successes = 0
        if not _notify(service, order):
            has_final_errors = isinstance(service, discord.NotifyDiscord | slack.NotifySlack)
            return {"outcome": "failed", "has_final_errors": has_final_errors, **seen.failure}
        if uses_http(type(service)) and not seen.successes:  # some plugins report success without a request
            return {"outcome": "failed" if seen.failure else "no_request", **seen.failure}
    return {"outcome": "sent" if alerts else "skipped"}


def check(urls: dict[str, str]) -> dict[str, str | None]:
    """Return the names of the invalid URLs, each with the scheme that was probably meant."""
    return {name: _similar_scheme(url) for name, url in urls.items() if _service(url) is None}


def alert_key_name(service: Any) -> str | None:
    """Return the attribute for the key of an alert, or None if this is not a paging service."""
    if not hasattr(service, "action"):
        return None
    return next((name for name in ALERT_KEYS if hasattr(service, name)), None)


def uses_http(plugin: type[Any]) -> bool:
    """Return whether a plugin sends HTTP requests. A few use other protocols, such as SMTP or MQTT."""
    return hasattr(sys.modules[plugin.send.__module__], "requests")


def _service(url: str) -> Any:
    try:
        return apprise.Apprise.instantiate(DISCORD_API.sub("https://discord.com/api/", url), asset=ASSET)
    except Exception:  # noqa: BLE001 - a plugin's parser may raise anything
        return None


def _similar_scheme(url: str) -> str | None:
    """Return one of Apprise's schemes, never a part of the URL."""
    scheme = url.partition(":")[0].lower()
    known = apprise.plugins.N_MGR.schemas()  # type: ignore[no-untyped-call]
    if scheme in known:
        return None
    return next(iter(difflib.get_close_matches(scheme, known, cutoff=0.7)), None)


def _configure(service: Any, order: dict[str, Any]) -> None:
    service.socket_connect_timeout = max(service.socket_connect_timeout, SOCKET_TIMEOUT)
    service.socket_read_timeout = max(service.socket_read_timeout, SOCKET_TIMEOUT)
    service.redirects = False  # a redirect to a sign-in page would count as a delivery
    if isinstance(service, discord.NotifyDiscord):  # Apprise knows Discord's own parameter only as `thread`
        query = dict(parse_qsl(order["url"].partition("?")[2]))
        service.thread_id = service.thread_id or query.get("thread_id")
    if isinstance(service, ntfy.NotifyNtfy | pagerduty.NotifyPagerDuty):
        service.click = service.click or order["link"]
    if isinstance(service, pagerduty.NotifyPagerDuty) and service.source == "Apprise":
        service.source = ASSET.app_id
    if type(service) in ALERT_APIS:  # with one request for each responder, the others would count as duplicates
        service.batch_size = service.default_batch_size


def _notify(service: Any, order: dict[str, Any]) -> bool:
    kind = order["type"]
    if kind == "success" and type(service) in ALERT_APIS:
        return _close_by_alias(service, order["text"]["title"])
    if kind == "info" and getattr(service, "action", None) == "map":  # it may ignore mere information
        kind = "warning"
    markup = "markdown" if service.notify_format == apprise.NotifyFormat.MARKDOWN else "text"
    title, bodies = order[markup]["title"], order[markup]["bodies"]
    if isinstance(service, pagerduty.NotifyPagerDuty):  # the body becomes the title of the alert
        service.details.setdefault("Details", bodies[0])
        title, bodies = "", [title]
    if 0 < service.title_maxlen < len(title):
        title = f"{title[: service.title_maxlen - 1]}…"
    body = _longest_body(service, title, bodies)
    return bool(apprise.Apprise(service, asset=ASSET).notify(body, title, kind, body_format=markup))


def _close_by_alias(service: Any, note: str) -> bool:
    """Close an alert in Opsgenie or Jira. Apprise closes only alerts that it remembers from the same process."""
    with suppress(requests.RequestException):
        response = requests.post(
            f"{ALERT_APIS[type(service)][service.region_name]}/{service.alias}/close",
            params={"identifierType": "alias"},
            json={"source": ASSET.app_id, "note": note},
            headers={"Authorization": f"GenieKey {service.apikey}"},
            verify=service.verify_certificate,
            timeout=service.request_timeout,
            allow_redirects=False,
        )
        return response.status_code < HTTPStatus.MULTIPLE_CHOICES
    return False


def _longest_body(service: Any, title: str, bodies: list[str]) -> str:
    """Return the first body that the service accepts, or else as many lines of the last one as it accepts.

    By default Apprise sends everything, which the service rejects. Its own truncation cuts through links.
    """
    if service.overflow_mode != apprise.OverflowMode.UPSTREAM:  # the URL has the option `overflow`
        return bodies[0]
    lines = bodies[-1].split("\n")
    beginnings = ["\n".join([*lines[:count], "…"]) for count in range(len(lines) - 1, 0, -1)]
    return next((body for body in (*bodies, *beginnings) if _fits(service, f"# {title}\r\n{body}")), "…")


def _fits(service: Any, message: str) -> bool:
    if isinstance(service, ntfy.NotifyNtfy):
        return len(message.encode()) <= NTFY_MAX_BYTES and len(json.dumps(message)) <= NTFY_MAX_JSON
    if isinstance(service, workflows.NotifyWorkflows):
        return max(len(message.encode()), len(message.encode("utf-16"))) <= TEAMS_MAX_BYTES
    return bool(len(message) <= service.body_maxlen)


def _add_slack_preview(request: requests.PreparedRequest, headline: str) -> None:
    """Move the headline into `text`. Apprise sends only an attachment, for which a phone shows no preview."""
    message = json.loads(request.body) if isinstance(request.body, str | bytes) else {}
    if "attachments" in message:
        message["attachments"][0].pop("title", None)
        message |= {"text": headline.replace("&", "&amp;"), "mrkdwn": False}
        request.prepare_body(json.dumps(message), None)


def _watch_requests(url: str, slack_preview: str | None) -> Requests:
    """Return an object that receives the results of all further requests."""
    seen = Requests()
    send_request = requests.Session.send

    def watched(session: requests.Session, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        if slack_preview:
            _add_slack_preview(request, slack_preview)
        try:
            response = send_request(session, request, **options)
        except requests.RequestException as exc:
            seen.failure = {"exception": type(exc).__name__}
            raise
        status = response.status_code
        match = ERROR_CODE.fullmatch(response.text[:500].strip())
        code = match[1] if match and match[1] not in url else None
        if status < HTTPStatus.MULTIPLE_CHOICES:
            seen.successes += 1
        if code or status >= HTTPStatus.MULTIPLE_CHOICES:
            seen.failure = {"status": status, "code": code, "retry_after": response.headers.get("Retry-After", "")}
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            raise requests.HTTPError  # some plugins would sleep and retry, which is the job of the run
        return response

    requests.Session.send = watched  # type: ignore[method-assign,assignment]
    return seen


def main() -> None:
    order = json.load(sys.stdin)
    signal.alarm(order["timeout"] + 1)  # ends this process even if its parent was killed
    with redirect_stdout(sys.stderr):
        outcome = check(order["check"]) if "check" in order else send(order)
    json.dump(outcome, sys.stdout)


if __name__ == "__main__":
    main()
