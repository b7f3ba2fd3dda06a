"""Warnings about the contacts, skips and parts of fields that a change has removed from a task."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from sqlalchemy.orm import Session

from app.arguments import placeholders
from app.json_values import format_time
from app.messages import COMMAND
from app.models import Task
from app.tasks.fields import sent_back
from app.tasks.warnings import consequences

Fields = Mapping[str, Any]


class Before(NamedTuple):
    """The values of a task that a change may remove."""

    name: str
    schedule: Fields
    skips: Mapping[str, str] | None
    notify: Fields
    function: str | None
    version: int
    sent: Fields | None
    """The fields of the change, or None for a complete definition."""
    request_warnings: list[str]
    """The warnings that need the unchanged task."""


def remember(task: Task, sent: Fields, *, is_complete: bool) -> Before:
    """Read a locked task before a change. A complete definition removes the values that it omits."""
    return Before(
        name=task.name,
        schedule=task.schedule,
        skips=task.skips,
        notify=task.notify or {},
        function=placeholders.function_of(task.target, task.args, task.kwargs),
        version=task.version,
        sent=None if is_complete else sent,
        request_warnings=sent_back.warnings(sent, task),
    )


def warnings(session: Session, before: Before, task: Task, now: datetime) -> list[str]:
    found = []
    if before.sent is None:  # a partial change removes only the contacts that it names
        found += _dropped_contacts(before.notify, task.notify or {})
    found += _redirected_output(before.notify, task.notify or {})
    found += _lost_skips(before.skips, task, now)
    found += _dropped_call(before.function, task)
    found += consequences.of_rename(session, before.name, task)
    if before.sent and "schedule" in before.sent:
        found += _dropped_parts(before.schedule, before.sent["schedule"], task.schedule)
    if task.version != before.version:  # a repeated request overwrites nothing
        found += before.request_warnings
    return found


def _dropped_call(function: str | None, task: Task) -> list[str]:
    """Return a warning if only the program remains, because a bare Python succeeds without doing anything."""
    if function is None or task.target != COMMAND or placeholders.function_of(task.target, task.args, task.kwargs):
        return []
    return [f"The task no longer calls {function}, because its new kwargs have no call. It only runs argv."]


def _dropped_contacts(before: Fields, after: Fields) -> list[str]:
    kept = contacts(after)
    dropped = [contact for contact in contacts(before) if contact not in kept]
    return [f"The task no longer has these contacts: {', '.join(dropped)}."] if dropped else []


def _redirected_output(before: Fields, after: Fields) -> list[str]:
    if "runs" in after and contacts(before) and not contacts(after):
        return ["The default contacts now get the output of its runs. To stop that, set notify.runs to none."]
    return []


def contacts(notify: Fields) -> list[str]:
    names = [f"channel {name}" for name in notify.get("channels", ())]
    if notify.get("webhook"):  # only its host, because its path may be secret
        names.append(f"{urlsplit(notify['webhook']).hostname} by webhook")
    return [*names, *notify.get("email", ())]


def _dropped_parts(before: Mapping[str, Any], sent: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return a warning if a change has removed parts of a schedule that the client did not mention."""
    parts = {"timezone": "UTC", "also": None, "calendar": None}
    if after.get("calendar"):  # otherwise these are gone with the calendar
        parts |= {"on_closed": "skip", "working_day": None}
    dropped = []
    for name, default in parts.items():
        value = before.get(name, default)
        if name not in sent and value not in (default, after.get(name)):
            dropped.append(f"{name} {'; '.join(value) if isinstance(value, list) else value}")
    return [f"The schedule no longer has: {', '.join(dropped)}."] if dropped else []


def _lost_skips(before: Mapping[str, str] | None, task: Task, now: datetime) -> list[str]:
    """Return a warning if a change has removed coming skips. `before` is the earlier value of `task.skips`."""
    old, new = _coming_slots(before, now), _coming_slots(task.skips, now)
    count = len(old) - len(new)
    if count <= 0:
        return []
    advice = "To leave out a run of the new schedule, skip it again."
    if count == 1 and new <= old:  # otherwise skips have moved, and their slots do not show which one is lost
        return [f"The skip of {format_time(min(old - new))} no longer applies. {advice}"]
    return [f"{count} of {len(old)} skips no longer {'applies' if count == 1 else 'apply'}. {advice}"]


def _coming_slots(skips: Mapping[str, str] | None, now: datetime) -> set[datetime]:
    return {slot for slot in map(datetime.fromisoformat, skips or ()) if slot > now}
