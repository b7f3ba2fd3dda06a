"""Sends notifications to a channel: a chat or paging service that the operator has named in the settings.

Its URL is a secret. So errors are composed here from statuses and codes, never from the texts of a library.
"""

import json
import subprocess
import sys
from http import HTTPStatus
from typing import Any
from uuid import UUID

from app import db, errors, settings
from app.notifications import deliveries, digest, sender, text
from app.notifications.transports import channel_urls
from app.outgoing import exchange, retry_after, route

TIMEOUT = 120
"""Seconds for the program, including its start on a busy machine."""

MESSAGE_TYPES = {
    "incident.opened": "failure",
    digest.REMINDER: "failure",
    "incident.closed": "success",
    digest.OBSTACLE: "warning",
    digest.TEST: "info",
    digest.RUN_ENDED: "info",
}
"""Apprise's type for each type of notification. It decides about colour and severity."""

FINAL_STATUSES = {HTTPStatus.GONE, HTTPStatus.REQUEST_ENTITY_TOO_LARGE}
"""Statuses that end the attempts at every service."""

REFUSALS = {HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}
"""Statuses that end the attempts at Slack and Discord. Elsewhere a gateway may send them while its service restarts."""


def send(notice: text.Notice, channel: str) -> dict[str, Any]:
    """Send a notification. Raise DeliveryFailed if another attempt may succeed, and Undeliverable if none can."""
    config = settings.load()
    setting = f"{settings.CHANNEL_PREFIX}{channel.upper()}"
    url = config.PUNCTUAL_CHANNEL_NAME.get(channel)
    if url is None:
        raise errors.DeliveryFailed(f"{setting} is not set in this process. Set it for all workers and beats.")
    _check_order(notice, channel)
    site_url = config.PUNCTUAL_PUBLIC_URL
    order = {
        "url": url.get_secret_value(),
        "text": text.chat_message(notice, site_url)._asdict(),
        "markdown": text.markdown_message(notice, site_url)._asdict(),
        "link": text.main_link(notice, site_url),
        "type": MESSAGE_TYPES[notice["type"]],
        "alerts": _alerts(notice),
        "only_pagers": notice["audience"] == digest.PAGERS,
        "timeout": TIMEOUT,
    }
    answer = _run_program(order)
    if answer["outcome"] == "skipped":
        return {
            "sent": False,
            "why": "Not sent, because it opens, repeats or resolves no alert of this paging service.",
        }
    if answer["outcome"] == "invalid":
        raise errors.Undeliverable(channel_urls.problem(channel, url.get_secret_value(), answer["similar_scheme"]))
    if answer["outcome"] == "no_request":
        raise errors.Undeliverable(f"Apprise made no request. Check the recipients and options in {setting}.")
    if answer["outcome"] != "sent":
        raise _error(answer, setting)
    return {"sent": True}


def _alerts(notice: text.Notice) -> list[str]:
    """Return the keys of the alerts that a paging service must open, repeat or resolve."""
    if notice["type"] in {digest.OBSTACLE, digest.RUN_ENDED}:
        return []
    if notice["type"] != digest.REMINDER:
        return list(notice.get("resolves", [notice["id"]]))
    with db.transaction() as session:  # a reminder that was retried must not reopen an alert after its end
        return sorted(map(str, sender.open_alerts(session, [UUID(each) for each in notice["repeats"]])))


def _check_order(notice: text.Notice, channel: str) -> None:
    """Fail while the start of these incidents is undelivered, because an alert that opens after its end stays open."""
    earlier = {UUID(each) for each in (*notice.get("answers", ()), *notice.get("resolves", ()))}
    if not earlier:
        return
    with db.transaction() as session:
        found = deliveries.of_notifications(session, dict.fromkeys(earlier, db.now(session)))
    for delivery in found:
        if delivery.channel == channel and delivery.state in {"sending", "retrying"}:
            raise errors.DeliveryFailed(f"Waiting for an earlier notification. {delivery.error or ''}".strip())


def _run_program(order: dict[str, Any]) -> Any:
    try:
        process = subprocess.run(  # noqa: S603 - our own program
            [sys.executable, "-P", str(channel_urls.PROGRAM)],
            input=json.dumps(order).encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=_environment(),
            timeout=TIMEOUT,
            check=True,
        )
    except subprocess.TimeoutExpired:
        raise errors.DeliveryFailed(f"The service did not answer within {TIMEOUT} s.") from None
    except subprocess.CalledProcessError as exc:
        raise errors.DeliveryFailed(
            f"Apprise ended with code {exc.returncode}. Check that it is installed and that memory is free."
        ) from None
    return json.loads(process.stdout)


def _environment() -> dict[str, str]:
    """Return an environment with the proxy and the authorities of all other outgoing requests."""
    config = settings.load()
    env = {name: value for name, value in settings.start_environment().items() if not name.lower().endswith("_proxy")}
    if config.PUNCTUAL_HTTP_PROXY:
        env |= dict.fromkeys(("http_proxy", "https_proxy"), config.PUNCTUAL_HTTP_PROXY.get_secret_value())
        env["no_proxy"] = ",".join(domain.lstrip("*.").lower() for domain in config.PUNCTUAL_HTTP_NO_PROXY)
    return env | {"REQUESTS_CA_BUNDLE": route.authorities()[0]}


def _error(answer: dict[str, Any], setting: str) -> Exception:
    if "exception" in answer:
        return errors.DeliveryFailed(f"The service did not answer: {answer['exception']}.")
    if "status" not in answer:
        return errors.DeliveryFailed(f"The message was not accepted. Try the URL in {setting} with `apprise -vv`.")
    status, code = answer["status"], f" ({answer['code']})" if answer["code"] else ""
    is_temporary = status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR
    message = f"The service answered {status}{code}." + ("" if is_temporary else f" Check {setting}.")
    if status in FINAL_STATUSES or (answer.get("has_final_errors") and status in REFUSALS):
        return errors.Undeliverable(message)
    response = exchange.Response(status=status, headers={"retry-after": answer["retry_after"]}, body=b"")
    return errors.DeliveryFailed(message, after=retry_after.seconds(response))
