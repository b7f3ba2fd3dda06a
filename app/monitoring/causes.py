"""The common causes of incidents. Incidents of one cause are shown and notified together. Pure."""

import re
from collections.abc import Mapping
from typing import Any

from app import redaction

MAX_SEARCHED = 2_000
"""Characters of an error message that are searched for a cause."""

HOSTS: tuple[tuple[re.Pattern[str], str], ...] = (
    (re.compile(r"(?P<host>https?://[^/?#\s]+)\S* answered (?P<status>429|5\d\d)\b"), "{host} answers {status}"),
    (
        re.compile(r"\b(?P<status>5\d\d) Server Error: .{,99} for url: (?P<host>https?://[^/?#\s]+)"),
        "{host} answers {status}",
    ),
    (re.compile(r"\bFailed to connect to (?P<host>\S+) port (?P<port>\d+)"), "{host}:{port} cannot be reached"),
    (re.compile(r"\bhost='(?P<host>[^']+)', port=(?P<port>\d+)\): Max retries"), "{host}:{port} cannot be reached"),
    (re.compile(r"^(?P<host>\S+) cannot be resolved"), "{host} cannot be resolved"),
    (re.compile(r"^(?P<host>\S+) is not a public address"), "{host} is not a public address"),
)
"""Messages about a failing host, as `http.request`, requests and curl write them, and the cause for each."""


def failure_cause(error: Mapping[str, Any]) -> str | None:
    """Return the cause of a failed run if a host failed. Otherwise the cause is unknown.

    The cause contains no password of a URL, because it is sent to people and shown to everybody.
    """
    message = redaction.without_secrets(str(error.get("message"))[:MAX_SEARCHED])
    message = message.replace(f"://{redaction.MASK}@", "://")  # clients with different passwords share a cause
    matches = ((pattern.search(message), cause) for pattern, cause in HOSTS)
    return next((cause.format(**match.groupdict()) for match, cause in matches if match), None)


def late_run_cause(
    stage: str, queue: str, processes: Mapping[str, int], missing_target: str | None = None
) -> str | None:
    """Return why a run started late. `stage` is the first step that was late, `processes` has the workers by queue."""
    if stage == "fired":
        return "Schedulers were late"
    if stage == "published":
        return "The broker did not accept messages in time"
    if not processes.get(queue):
        return f"Queue {queue} has no worker"
    if missing_target:
        return f"No worker has the target {missing_target}"
    return None if stage == "held" else f"Queue {queue} is behind"  # see HELD_NOTE


HELD_NOTE = "Its previous run had not ended."
"""Why a run started late that waited for another run of its task. Other tasks do not share this cause."""

MISSED_CAUSE = "No scheduler was running"
"""The cause of missed slots."""
