"""The parts that all types of notices share: names, times, links and lists of causes. Pure."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from app.notifications.markup import Paragraph, as_mail_text, single_line
from app.schedules import timezones

Notice = Mapping[str, Any]
"""A notification, as `digest.compose` returns it."""

MAX_NAME = 120
"""Characters of a task's name in a subject."""

MAX_CAUSE = 500
"""Characters of an obstacle's message or remedy."""


class Wording(NamedTuple):
    headline: str
    main_link: str
    mail_text: str
    chat_versions: Sequence[Sequence[Paragraph]]
    webhook_data: Mapping[str, Any] = {}


def listing(notice: Notice, headline: str, link: str, versions: list[list[Paragraph]], footer: list[str]) -> Wording:
    """Word a list of causes. The first of the `versions` is complete, and each further one lists a cause less."""
    mail = [headline] if notice["total"] > 1 else []
    mail += [*map(as_mail_text, versions[0]), *footer]
    chat = [[paragraph._replace(descriptions=()) for paragraph in version] for version in versions]
    if any(paragraph.descriptions for paragraph in versions[0]):
        chat.insert(0, versions[0])
    return Wording(headline, link, "\n\n".join(mail) + "\n", chat)


def and_more(count: int, links: Mapping[str, str]) -> list[Paragraph]:
    return [Paragraph(f"And {count:,} more.", {}, links)] if count else []


def short_name(task: Notice) -> str:
    return single_line(task["task_name"], MAX_NAME)


def short_names(listed: Sequence[Notice], total: int) -> str:
    names = ", ".join(map(short_name, listed))
    return f"{names} and {total - len(listed):,} more" if total > len(listed) else names


def page_links(subject: Notice, site_url: str) -> dict[str, str]:
    """Return the links to the run and the task of an incident or a run, by their labels."""
    if not site_url:
        return {}
    links = {"run": f"{site_url}/runs/{subject['run_id']}"} if subject["run_id"] else {}
    return links | {"task": task_url(subject, site_url)}


def task_url(subject: Notice, site_url: str) -> str:
    return f"{site_url}/tasks/{subject['task_id']}"


def local_time(subject: Notice, field: str) -> str:
    """Format a time in the zone of the task's schedule. An obstacle names no zone, because many tasks share it."""
    zone = subject.get("timezone", "UTC")
    moment = datetime.fromisoformat(subject[field]).astimezone(ZoneInfo(zone if zone in timezones.names() else "UTC"))
    return f"{moment:%a %Y-%m-%d %H:%M:%S %Z}"
