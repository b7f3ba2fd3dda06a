"""Which incidents are notified, to whom and when. Pure.

People mute a channel that sends too much. So incidents that open within seconds share one notification, and each
notification within the hour makes the next one wait longer.
"""

import hashlib
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from app import json_values, links, redaction
from app.enums import IncidentKind, IncidentSubject, Notified, is_system_problem
from app.monitoring import error_pages
from app.settings import Settings
from punctual.execution import tracebacks

MAX_LISTED = 20
"""Maximum number of incidents that a notification lists. Further incidents are only counted."""

MIN_DELAY = timedelta(seconds=5)
"""How long a notification waits for further incidents. Each notification that was sent within HISTORY doubles this
time."""

MAX_DELAY = timedelta(minutes=4)
"""The longest time that a notification waits for further incidents. It leaves a minute for the delivery, because each
failure must be notified within five minutes."""

HISTORY = timedelta(hours=1)
"""Notifications that were sent within this time count towards the delay of the next one."""

MAX_PER_CAUSE = 5
"""Maximum number of incidents with the same cause that a notification lists."""

DEFAULT = "default"
"""The key of the audience that the settings name."""

PAGERS = "pagers"
"""The key of an audience if only its paging services are notified, to resolve their alerts."""

CONTACTS = "contacts"
"""The key of the audience of failing contacts. It is not paged, delays no other alert, and is not watched itself."""

PAGER_URL = re.compile(
    r"(pagerduty|pagertree|opsgenie|jira|splunk|victorops|signl4|goalerts?|firehydrant|ilert|squadcast|opsimates?"
    r"|incidentio)://|https?://[\w.]+\.(victorops\.com|firehydrant\.com|squadcast\.com|incident\.io)/",
    re.IGNORECASE,
)
"""The beginning of a paging service's URL. Beats cannot ask Apprise, which runs only in a separate process."""

TEST = "test"
"""The type of a test notification, and the key of its audience, so that tests delay no other notification."""

REMINDER = "incident.reminder"
"""The type of a notification about incidents that are still open."""

OBSTACLE = "obstacle.found"
"""The type of a notification about obstacles, and the key of its audience, so that it delays no incident."""

RUN_ENDED = "run.ended"
"""The type of a notification about the end of a run, and the key of its audience, so that it delays no incident."""

MAX_MESSAGE = 300
"""Maximum number of characters of an incident's reason, such as the error message of its run."""

MAX_PLACE = 200
"""Maximum number of characters of the file and line of an error."""

MAX_DESCRIPTION = 300
"""Number of characters of a task's description, without the links that follow them."""


@dataclass(frozen=True, kw_only=True)
class Audience:
    """The people who receive the same notifications."""

    key: str
    """Identifies the audience in runs. It is a hash, because everybody who may read runs can see it."""
    webhook: str | None
    """Identifies the webhook in runs: DEFAULT, or a hash of its URL. It does not depend on the e-mail addresses, which
    may change while a notification is retried."""
    email: tuple[str, ...]
    channels: tuple[str, ...] = ()

    @property
    def is_empty(self) -> bool:
        return self.webhook is None and not self.email and not self.channels

    def without(self, name: str) -> "Audience":
        """Leave out the contact with this `contact_name`."""
        webhook = None if self.webhook and name == contact_name(webhook=self.webhook) else self.webhook
        email = tuple(address for address in self.email if name != contact_name(email=address))
        channels = tuple(channel for channel in self.channels if name != contact_name(channel=channel))
        return replace(self, webhook=webhook, email=email, channels=channels)


@dataclass(frozen=True, kw_only=True)
class RecentNotifications:
    """The notifications that an audience received within HISTORY."""

    count: int = 0
    last_at: datetime | None = None
    has_unclaimed_alert: bool = False
    """Whether the delivery of an alert waits for a worker."""
    unclaimed_tasks: frozenset[str] = frozenset()
    """The ids of the tasks that the waiting deliveries list."""


def audience(notify: Mapping[str, Any] | None, config: Settings) -> Audience:
    """Return the audience of a task's incidents.

    The readers of `notify.runs` join the default contacts. A task's own webhook or paging service replaces them.
    """
    own = own_audience(notify, config)
    if not notify or "runs" not in notify or own.webhook or not config.PUNCTUAL_NOTIFY_ON:
        return own
    urls = [url.get_secret_value() for name, url in config.PUNCTUAL_CHANNEL_NAME.items() if name in own.channels]
    if any(map(PAGER_URL.match, urls)):
        return own
    default = own_audience(None, config)
    email = {address.lower(): address for address in (*own.email, *default.email)}
    channels = dict.fromkeys((*own.channels, *default.channels))
    return replace(own, webhook=default.webhook, email=tuple(email.values()), channels=tuple(channels))


def audience_of(incident: Any, config: Settings) -> Audience:
    """Return the audience of an incident. A failing contact is not notified of itself."""
    everyone = audience(incident.notify, config)
    if incident.subject != IncidentSubject.CONTACT:
        return everyone
    return replace(everyone.without(incident.task_name), key=CONTACTS)


def contact_name(**contact: str | None) -> str:
    """Return the name of the problem of a `webhook`, an `email` address or a `channel`."""
    return next(f"punctual.contact.{kind}.{address.lower()}" for kind, address in contact.items() if address)


def own_audience(notify: Mapping[str, Any] | None, config: Settings) -> Audience:
    """Return the contacts that a task names, or else the default contacts."""
    if notify and (notify["webhook"] or notify["email"] or notify["channels"]):
        addresses, channels = sorted(notify["email"]), sorted(notify["channels"])
        return Audience(
            key=hash_recipients(json.dumps([notify["webhook"], addresses, *channels])),
            webhook=hash_recipients(notify["webhook"]) if notify["webhook"] else None,
            email=tuple(addresses),
            channels=tuple(channels),
        )
    webhook = None if config.PUNCTUAL_NOTIFY_WEBHOOK is None else DEFAULT
    return Audience(
        key=DEFAULT, webhook=webhook, email=config.PUNCTUAL_NOTIFY_EMAIL, channels=config.PUNCTUAL_NOTIFY_CHANNELS
    )


def hash_recipients(text: str) -> str:
    """Hash recipients that a task names, so that runs reveal no address."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def wants_kind(notify: Mapping[str, Any] | None, kind: str, config: Settings) -> bool:
    """Return whether the task or the settings ask for notifications of this kind of incident."""
    return kind in (notify["on"] if notify else config.PUNCTUAL_NOTIFY_ON)


def wants_system_problems(config: Settings) -> bool:
    """Return whether the default contacts are notified of Punctual's own problems, whose kind is always `paused`."""
    return wants_kind(None, IncidentKind.FAILED, config) or wants_kind(None, IncidentKind.PAUSED, config)


def wants(incident: Any, config: Settings) -> bool:
    """Return whether an incident is notified. `reminders` has the same condition in SQL."""
    if is_system_problem(incident.subject):
        return wants_system_problems(config)
    return wants_kind(incident.notify, incident.kind, config)


def next_step(last: str | None, *, is_open: bool, is_wanted: bool) -> Notified | None:
    """Return the next notification of an incident whose last one was `last`, or None if none is left.

    If an incident closed before its first notification, two follow: that it opened, then that it closed.
    """
    if last is None:
        return Notified.OPENED if is_wanted else Notified.NOTHING
    if last == Notified.OPENED:
        return None if is_open else Notified.CLOSED
    return Notified.OPENED if last == Notified.CLOSED and is_open else None


def is_due(now: datetime, since: datetime, recent: RecentNotifications) -> bool:
    """Return whether to notify an audience now of incidents that have waited since the time `since`.

    If `since` or `recent.last_at` is in the future, it was recorded while the clock was wrong. Such a time must not
    delay notifications until it is reached.
    """
    waited = abs(now - since)
    if waited < MIN_DELAY:
        return False
    if waited >= MAX_DELAY:  # the last notification left these incidents out, because it was full or they were locked
        return True
    return recent.last_at is None or abs(now - recent.last_at) >= delay(recent.count)


def delay(count: int) -> timedelta:
    """Return the minimum time until the next notification, if `count` notifications were sent within HISTORY."""
    doublings = min(count, 20)  # this is far beyond MAX_DELAY, and more could overflow
    return min(timedelta(seconds=MIN_DELAY.total_seconds() * 2**doublings), MAX_DELAY)


def compose(key: str, step: Notified, id: str, now: datetime, rows: Sequence[Any], errors: Mapping[Any, Any]) -> Any:  # noqa: A002
    """Return a notification as JSON. `errors` maps the ids of runs to their errors.

    The runs that send the notification store this JSON, so that each attempt sends the same content.
    """
    listed = choose_listed(rows)
    notice = {
        "id": id,
        "audience": key,
        "type": f"incident.{step}",
        "at": json_values.format_time(now),
        "tasks": len({row.task_id for row in rows}),
        "total": len(rows),
        "kinds": dict(Counter(row.kind for row in rows)),
        "incidents": [_incident(row, same_cause, errors.get(row.run_id)) for row, same_cause in listed],
    }
    if system_problems := sum(is_system_problem(row.subject) for row in rows):
        notice["system_problems"] = system_problems
    if step == Notified.CLOSED:
        notice["answers"] = first_notifications(row for row, _ in listed)
    return notice


def first_notifications(rows: Iterable[Any]) -> list[str]:
    """Return the ids of the notifications that reported the start of these incidents."""
    return sorted({str(row.notified_by) for row in rows if row.notified_by})


def compose_test(id: str, now: datetime) -> dict[str, Any]:  # noqa: A002
    """Return a test notification. It has the fields of all others, and no incidents."""
    return {**compose(TEST, Notified.OPENED, id, now, (), {}), "type": TEST}


def choose_listed(rows: Sequence[Any]) -> list[tuple[Any, int]]:
    """Return the incidents that a notification lists, each with the number of incidents that share its cause."""
    by_cause: dict[str, list[Any]] = defaultdict(list)
    for row in sorted(rows, key=_rank):
        by_cause[f"{row.kind} {row.cause or row.id}"].append(row)
    return [(row, len(group)) for group in by_cause.values() for row in group[:MAX_PER_CAUSE]][:MAX_LISTED]


def _rank(row: Any) -> tuple[Any, ...]:
    """Put the system's problems first, because they may explain the others. Failures follow."""
    return not is_system_problem(row.subject), row.kind != IncidentKind.FAILED, row.opened_at, row.task_name


def _incident(row: Any, same_cause: int, error: Mapping[str, Any] | None) -> dict[str, Any]:
    return {
        "id": str(row.id),
        "kind": row.kind,
        "subject": row.subject,
        "task_id": str(row.task_id),
        "task_name": row.task_name,
        "description": links.shorten(redaction.mask_text(row.description), MAX_DESCRIPTION),
        "run_id": str(row.run_id) if row.run_id else None,
        "scheduled_for": _format_time(row.scheduled_for),
        "opened_at": json_values.format_time(row.opened_at),
        "closed_at": _format_time(row.closed_at),
        "timezone": row.timezone,
        "occurrences": row.occurrences,
        "reopened": row.reopened,
        "cause": row.cause,
        "same_cause": same_cause,
        "why": _reason(row, error),
        "where": place_of(error) if row.subject == IncidentSubject.FAILED_RUN else None,
    } | ({"slow_after": (row.notify or {}).get("slow_after")} if row.subject == IncidentSubject.SLOW_RUN else {})


def place_of(error: Mapping[str, Any] | None) -> str | None:
    place = tracebacks.innermost(error.get("traceback")) if error else None
    return place and place[-MAX_PLACE:]


def _reason(row: Any, error: Mapping[str, Any] | None) -> str | None:
    if row.subject == IncidentSubject.FAILED_RUN and error:
        return f"{error['type']}: {error_pages.readable_message(error)}".strip()[:MAX_MESSAGE]
    note = row.note and row.note[:MAX_MESSAGE]
    return f"{note} {row.remedy}" if row.remedy and not row.closed_at else note


def _format_time(moment: datetime | None) -> str | None:
    return None if moment is None else json_values.format_time(moment)
