"""Sends notifications by webhook, as a signed request.

The URL may contain a token. So it is read from the settings or the task, and never written to a run, an error or a log.
"""

from typing import Any

from app import db, errors, settings, shards
from app.notifications import digest, sender, text
from app.outgoing import exchange, http_client, retry_after, safe_http

HTTP_GONE = 410

TIMEOUT = 20.0
"""Seconds for the whole request."""


def send(run: str, notice: text.Notice) -> dict[str, Any]:
    """Send a notification for the run with this id.

    Raise DeliveryFailed if another attempt may succeed, and Undeliverable if none can.
    """
    config = settings.load()
    is_default = notice["webhook"] == digest.DEFAULT
    url = _default_url(config) if is_default else _task_url(notice)
    if url is None:
        return {"sent": False, "why": "Not sent, because the webhook was removed from these tasks."}
    content = safe_http.encode(text.webhook_body(notice, config.PUNCTUAL_PUBLIC_URL))
    headers = safe_http.request_headers(run, {}, is_json=True)
    headers |= safe_http.signature_headers(run, content, config.notify_keys)
    try:
        # operators may send notifications to a private address; a task's webhook was chosen by a client
        allow_private = is_default or config.PUNCTUAL_HTTP_ALLOW_PRIVATE
        response = http_client.post(safe_http.parse(url), headers, content, TIMEOUT, allow_private=allow_private)
    except safe_http.UrlRefused as exc:
        raise errors.Undeliverable(str(exc)) from None
    except (exchange.RequestFailed, TimeoutError) as exc:
        raise errors.DeliveryFailed(f"The webhook did not answer: {type(exc).__name__}: {exc}") from None
    if response.status == HTTP_GONE:
        raise errors.Undeliverable("The webhook answered 410 Gone. Correct its URL, or remove it.")
    if not response.is_success:
        # omit the response body: many servers repeat the request path in it, and the path may contain the token
        raise errors.DeliveryFailed(f"The webhook answered {response.status}.", after=retry_after.seconds(response))
    return {"sent": True, "status": response.status}


def _default_url(config: settings.Settings) -> str:
    if config.PUNCTUAL_NOTIFY_WEBHOOK is None:
        raise errors.DeliveryFailed(
            "PUNCTUAL_NOTIFY_WEBHOOK is not set in this process. Set it for all workers and beats."
        )
    return config.PUNCTUAL_NOTIFY_WEBHOOK.get_secret_value()


def _task_url(notice: text.Notice) -> str | None:
    if notice["type"] == digest.OBSTACLE:
        examples = [task["task_id"] for each in notice["obstacles"] for task in each["examples"]]
        with db.transaction() as session, shards.everywhere(session):
            return sender.current_webhook(session, notice["webhook"], examples)
    if notice["type"] == digest.RUN_ENDED:
        tasks = [notice["run"]["task_id"]]
    else:
        tasks = [incident["task_id"] for incident in notice["incidents"]] or [notice["tested_task"]]
    with db.transaction() as session:
        return sender.current_webhook(session, notice["webhook"], tasks)
