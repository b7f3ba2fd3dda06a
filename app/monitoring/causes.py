"""The common causes of incidents. Incidents of one cause are shown and notified together. Pure."""

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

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
    (re.compile(rf"\b{_STATUS} (?:Client|Server) Error: .{{,99}} for url: {_ORIGIN}"), ANSWERS),  # requests
    (re.compile(r"\bhost='(?P<host>[^']+)', port=(?P<port>\d+)\): Max retries"), UNREACHABLE),
    (re.compile(rf"\berror '{_STATUS} .{{,99}}' for url '{_ORIGIN}"), ANSWERS),  # httpx
    (re.compile(r"\bFailed to connect to (?P<host>\S+)(?: port |:)(?P<port>\d+)"), UNREACHABLE),  # old and new curl
)
"""The messages of other libraries about a failing host, and the cause for each."""


class Cause(NamedTuple):
    code: str
    """Decides how the product treats the cause, so that its text may change."""
    text: str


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


def of_failure(error: Mapping[str, Any]) -> Cause | None:
    text = failure_cause(error)
    return Cause("host", text) if text else None


def late_run_cause(
    stage: str, queue: str, served: Collection[str], missing_target: str | None = None, *, is_misrouted: bool = False
) -> Cause | None:
    """Return why a run started late. `stage` is the first step that was late, `served` has the queues with workers.

    A run is misrouted if the workers of another queue have its missing target.
    """
    if stage in OF_STAGE:
        return OF_STAGE[stage]
    if queue not in served:
        return no_worker(queue)
    if missing_target:
        subject = f"No worker of queue {queue}" if is_misrouted else "No worker"
        return Cause("unknown_target", f"{subject} has the target {missing_target}")
    return None if stage == "held" else Cause("queue_behind", f"Queue {queue} is behind")  # see HELD_NOTE


HELD_NOTE = "Its previous run had not ended."
"""Why a run started late that waited for another run of its task. Other tasks do not share this cause."""

NO_BEAT = Cause("no_beat", "No beat was running")
"""The cause of missed slots, and of runs that caught up after a stop."""

LATE_BEATS = Cause("late_beats", "Beats were late")
LATE_BROKER = Cause("late_broker", "The broker did not accept messages in time")
NO_CONNECTIONS = Cause("no_connections", "PostgreSQL had no free connections")
NO_WRITES = Cause("no_writes", "PostgreSQL accepted no writes")

OF_STAGE = {"stopped": NO_BEAT, "fired": LATE_BEATS, "published": LATE_BROKER}

OF_PUNCTUAL = {cause.code for cause in (*OF_STAGE.values(), NO_CONNECTIONS, NO_WRITES)}
"""The codes of the causes that a pause of their tasks would not relieve."""


def no_worker(queue: str) -> Cause:
    return Cause(f"no_worker:{queue}", f"Queue {queue} has no worker")


def outage_cause(length: timedelta) -> Cause:
    if length < timedelta(minutes=2):
        return NO_WRITES._replace(text=f"{NO_WRITES.text} for {length.total_seconds():.0f} s")
    return NO_WRITES._replace(text=f"{NO_WRITES.text} for {length / timedelta(minutes=1):,.0f} min")


def absence_cause(machines: Sequence[str]) -> Cause:
    text = f"Machines {', '.join(machines)} were absent" if machines[1:] else f"Machine {machines[0]} was absent"
    return Cause("machine_absent", text)
