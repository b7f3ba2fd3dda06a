"""`punctual calendars`: list, show, set and delete calendars."""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import click

from punctual.cli import output
from punctual.cli.console import Console, Group, pass_console
from punctual.errors import Rejected
from punctual.types import Json

FIELDS = ("holidays", "categories", "weekend", "closed", "open")

COLUMNS: dict[str, output.Column] = {
    "name": "name",
    "holidays": "holidays",
    "closed": lambda calendar: len(calendar["closed"]),
    "open": lambda calendar: len(calendar["open"]),
    "known until": "known_until",
    "provisional from": lambda calendar: calendar.get("provisional_from"),
    "tasks": "tasks",
}
DAY_COLUMNS: dict[str, output.Column] = {
    "date": "date",
    "status": lambda day: "open" if day["is_open"] else "closed",
    "reason": "reason",
}


@click.group(cls=Group)
def calendars() -> None:
    """Manage the working days and holidays that schedules can name."""


@calendars.command("list", only_reads=True)
@pass_console
def index(console: Console, /) -> None:
    """List the calendars."""
    items = console.api.calendars()
    console.many(items, COLUMNS)
    for calendar in items:
        _warn(console, calendar)


@calendars.command(only_reads=True)
@click.argument("name")
@click.option("--year", type=int, help="Default: this year.")
@pass_console
def show(console: Console, /, name: str, year: int | None) -> None:
    """List the holidays and own days of a year."""
    calendar = console.api.get_calendar(name, year=year)
    if console.as_json:
        console.json(calendar)
    else:
        console.many(calendar["days"], DAY_COLUMNS)
    _warn(console, calendar)


@calendars.command("set")
@click.argument("name")
@click.option("--holidays", metavar="CODE", help="A country, region or market, such as DE-BY or XNYS; or none.")
@click.option("--categories", metavar="NAMES", help="Further kinds of holidays such as bank,de_facto; or default.")
@click.option("--weekend", metavar="DAYS", help="Closed weekdays such as FRI,SAT; or none, or default.")
@click.option("--closed", metavar="DATE", multiple=True, help="Close this day. Can be repeated.")
@click.option("--open", metavar="DATE", multiple=True, help="Open this day. Can be repeated.")
@click.option("--reset", metavar="DATE", multiple=True, help="Undo --closed or --open for this day. Can be repeated.")
@pass_console
def put(
    console: Console,
    /,
    name: str,
    holidays: str | None,
    categories: str | None,
    weekend: str | None,
    **days: Sequence[str],
) -> None:
    """Create or change a calendar. It keeps the settings and days that no option names."""
    fields: Json = {"closed": [], "open": []}
    try:
        stored = console.api.get_calendar(name)
        fields = {field: stored[field] for field in FIELDS if field in stored}
    except Rejected as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
    if holidays is not None:
        fields["holidays"] = None if holidays.lower() == "none" else holidays
    if categories is not None or (fields.get("categories") and not fields["holidays"]):
        fields["categories"] = _names(categories or "default")
    if weekend is not None:
        fields["weekend"] = _names(weekend.upper())
    if unknown := set(days["reset"]) - {*fields["closed"], *fields["open"]}:
        raise click.UsageError(f"--reset: {min(unknown)} is not among the calendar's own closed or open days.")
    named = {*days["closed"], *days["open"], *days["reset"]}
    for field in ("closed", "open"):
        fields[field] = [*(day for day in fields[field] if day not in named), *days[field]]
    console.saved(console.api.put_calendar(name, fields))


@calendars.command()
@click.argument("name")
@pass_console
def delete(console: Console, /, name: str) -> None:
    """Delete a calendar that no task uses."""
    console.api.delete_calendar(name)
    console.done({"name": name, "deleted": True}, f"Deleted calendar {name}")


def _names(text: str) -> list[str] | None:
    names = text.replace(",", " ").split()
    if text.strip().lower() == "default":
        return None
    return [] if text.strip().lower() == "none" else names


def _warn(console: Console, calendar: dict[str, Any]) -> None:
    for warning in calendar["warnings"]:
        console.say(f"warning: {warning}")
