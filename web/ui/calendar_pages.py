"""The pages of calendars: their list, the year of one, and its form."""

import calendar as gregorian
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any

import flask

from app import clock, db, errors, schemas
from app.models import Calendar
from app.tasks import calendar_days, calendars
from web import auth
from web.schemas import calendars as calendar_schemas
from web.ui import rendering
from web.ui.rendering import blp, flat, page, redirect

MAX_TASKS = 50


@dataclass(frozen=True, kw_only=True)
class Day:
    number: int
    is_open: bool
    reason: str | None
    """Why it is no ordinary working day or weekend."""


@blp.get("/calendars")
def all_calendars() -> flask.Response:
    with auth.transaction() as session:
        return page("calendars", calendars=calendars.summaries(session, db.now(session)))


@blp.get("/calendars/<string:name>")
def show_calendar(name: str) -> flask.Response:
    """Show a year of a calendar, and the tasks that use it."""
    query = schemas.load(calendar_schemas.YearSchema(), {"year": flask.request.args.get("year") or None})
    with auth.transaction() as session:
        now, calendar = db.now(session), calendars.get(session, name)
        year = query["year"] or now.astimezone(rendering.zone()).year
        return page(
            "calendar",
            calendar=calendars.summaries(session, now, name)[0],
            weekend=[gregorian.day_name[day] for day in calendar_days.weekend_of(calendar)],
            year=year,
            years=range(calendar_schemas.FIRST_YEAR, calendar_schemas.LAST_YEAR + 1),
            months={gregorian.month_name[month]: _weeks(calendar, year, month) for month in range(1, 13)},
            special_days=calendar_days.special_days(calendar, year),
            weekdays=list(gregorian.day_name),
            tasks=calendars.first_tasks(session, name, MAX_TASKS),
        )


@blp.get("/new-calendar")
def new_calendar() -> flask.Response:
    return _form(None, {"weekend": ["SAT", "SUN"]})


@blp.post("/new-calendar")
def create_calendar() -> flask.Response:
    return _save(None)


@blp.get("/calendars/<string:name>/edit")
def edit_calendar(name: str) -> flask.Response:
    with auth.transaction() as session:
        calendar = calendars.get(session, name)
    typed = {
        "holidays": calendar.holidays or "",
        "categories": "" if calendar.categories is None else ", ".join(calendar.categories) or "public",
        "own_weekend": calendar.weekend is not None,
        "weekend": [calendar_days.WEEKDAYS[day] for day in calendar_days.weekend_of(calendar)],
        "closed": "\n".join(calendar.closed),
        "open": "\n".join(calendar.open),
    }
    return _form(name, typed)


@blp.post("/calendars/<string:name>/edit")
def change_calendar(name: str) -> flask.Response:
    with auth.transaction() as session:
        calendars.get(session, name)
    return _save(name)


@blp.post("/calendars/<string:name>/delete")
def delete_calendar(name: str) -> flask.Response:
    with auth.transaction() as session:
        calendars.remove(session, name)
    return redirect(f"Calendar {name} deleted.", flask.url_for("ui.all_calendars"))


def _weeks(calendar: Calendar, year: int, month: int) -> list[list[Day | None]]:
    def day_of(number: int) -> Day:
        day = date(year, month, number)
        reason = calendar_days.special_name(calendar, day)
        return Day(number=number, is_open=calendar_days.is_open(calendar, day), reason=reason)

    weeks = gregorian.Calendar().monthdayscalendar(year, month)
    return [[day_of(number) if number else None for number in week] for week in weeks]


def _save(existing: str | None) -> flask.Response:
    """Save the form. If the input is invalid, show the form again with the errors."""
    form = flask.request.form
    typed = form.to_dict() | {"weekend": form.getlist("weekend")}
    given = {
        "name": existing or form.get("name", "").strip(),
        "holidays": form.get("holidays", "").strip() or None,
        "categories": re.findall(r"[^\s,;]+", form.get("categories", "")) or None,
        "weekend": form.getlist("weekend") if form.get("own_weekend") else None,
        **{field: re.findall(r"[^\s,;]+", form.get(field, "")) for field in ("closed", "open")},
    }
    try:
        name = _write(given, is_new=existing is None)
    except errors.Invalid as exc:
        return _form(existing, typed, _by_field(exc.errors, given))
    return redirect(f"Calendar {name} saved.", flask.url_for("ui.show_calendar", name=name))


def _write(given: dict[str, Any], *, is_new: bool) -> str:
    fields = schemas.load(calendar_schemas.ImportedCalendarSchema(), given)
    name: str = fields.pop("name")
    public_days = calendars.public_days_for(name, fields, clock.now())
    with auth.transaction() as session:
        before = calendars.save(session, name, fields, public_days)
        if is_new and before is not None:  # the transaction is rolled back
            raise errors.Invalid(errors={"name": ["Another calendar has this name. Choose a different one."]})
    return name


def _by_field(field_errors: errors.FieldErrors, given: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the errors of each field. Those of a date begin with its text."""
    problems: dict[str, list[str]] = {}
    for (field, *index), sentence in flat(field_errors):
        prefix = f"{given[field][int(index[0])][:20]}: " if index else ""
        problems.setdefault(field, []).append(prefix + sentence)
    return problems


def _form(
    name: str | None, typed: Mapping[str, Any], problems: Mapping[str, list[str]] | None = None
) -> flask.Response:
    return page(
        "calendar_form",
        422 if problems else 200,
        existing=name,
        typed=typed,
        problems=problems or {},
        places=calendar_days.places(),
        weekdays=calendar_days.WEEKDAYS,
    )
