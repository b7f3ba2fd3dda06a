"""The common causes of incidents. Incidents of one cause are shown and notified together. Pure."""

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any

from app import redaction

MAX_SEARCHED = 2_000
"""Characters of an error message that are searched for a cause."""

ANSWERS = "{host} answers {status}"
UNREACHABLE = "{host}:{port} cannot be reached"
UNRESOLVED = "{host} cannot be resolved"
PRIVATE = "{host} is not a public address"
SILENT = "{host}:{port} does not answer in time"
INSECURE = "{host}:{port} has a problem with TLS"
DISCONNECTS = "{host}:{port} closes connections"

_ORIGIN = r"(?P<host>https?://[^/?#\s']+)"
_STATUS = r"(?P<status>429|5\d\d)"

PATTERNS: tuple[tuple[re.Pattern[str], str], ...] = (
    (re.compile(rf"{_ORIGIN}\S* answered {_STATUS}\b"), ANSWERS),  # http.request
    (re.compile(r"^(?P<host>\S+) cannot be resolved"), UNRESOLVED),
    (re.compile(r"^(?P<host>\S+) is not a public address"), PRIVATE),
    (re.compile(rf"\b{_STATUS} (?:Client|Server) Error: .{{,99}} for url: {_ORIGIN}"), ANSWERS),  # requests
    (re.compile(r"\bhost='(?P<host>[^']+)', port=(?P<port>\d+)\): Max retries"), UNREACHABLE),
    (re.compile(rf"\berror '{_STATUS} .{{,99}}' for url '{_ORIGIN}"), ANSWERS),  # httpx
    (re.compile(r"\bFailed to connect to (?P<host>\S+)(?: port |:)(?P<port>\d+)"), UNREACHABLE),  # old and new curl
)
"""Messages about a failing host, and the cause for each. Those of `http.request` are for the history of a task, which
has its errors only as text."""


def failure_cause(error: Mapping[str, Any]) -> str | None:
    """Return the cause of a failed run if a host failed. Otherwise the cause is unknown.

    `http.request` stores the cause in its error. Its message is not searched, because it quotes the response.
    The cause contains no password of a URL, because it is sent to people and shown to everybody.
    """
    if "cause" in error:
        return error["cause"] and redaction.mask_text(str(error["cause"])[:MAX_SEARCHED])
    message = redaction.mask_text(str(error.get("message"))[:MAX_SEARCHED])
    message = message.replace(f"://{redaction.MASK}@", "://")  # clients with different passwords share a cause
    for pattern, cause in PATTERNS:
        if match := pattern.search(message):
            return cause.format(**match.groupdict())
    return None


def late_run_cause(
    stage: str, queue: str, served: Collection[str], missing_target: str | None = None, *, is_misrouted: bool = False
) -> str | None:
    """Return why a run started late. `stage` is the first step that was late, `served` has the queues with workers.

    A run is misrouted if the workers of another queue have its missing target.
    """
    if stage == "stopped":
        return MISSED_CAUSE
    if stage == "fired":
        return LATE_BEATS
    if stage == "published":
        return LATE_BROKER
    if queue not in served:
        return f"Queue {queue} has no worker"
    if missing_target:
        subject = f"No worker of queue {queue}" if is_misrouted else "No worker"
        return f"{subject} has the target {missing_target}"
    return None if stage == "held" else f"Queue {queue} is behind"  # see HELD_NOTE


HELD_NOTE = "Its previous run had not ended."
"""Why a run started late that waited for another run of its task. Other tasks do not share this cause."""

MISSED_CAUSE = "No beat was running"
"""The cause of missed slots, and of runs that caught up after a stop."""

LATE_BEATS = "Beats were late"
LATE_BROKER = "The broker did not accept messages in time"
NO_CONNECTIONS = "PostgreSQL had no free connections"
NO_WRITES = "PostgreSQL accepted no writes"


def outage_cause(length: timedelta) -> str:
    if length < timedelta(minutes=2):
        return f"{NO_WRITES} for {length.total_seconds():.0f} s"
    return f"{NO_WRITES} for {length / timedelta(minutes=1):,.0f} min"


def absence_cause(machines: Sequence[str]) -> str:
    if len(machines) == 1:
        return f"Machine {machines[0]} was absent"
    return f"Machines {', '.join(machines)} were absent"


def is_of_punctual(cause: str | None) -> bool:
    """Return whether a pause of its tasks would not relieve a cause."""
    return cause is not None and cause.startswith((MISSED_CAUSE, LATE_BEATS, LATE_BROKER, NO_CONNECTIONS, NO_WRITES))
