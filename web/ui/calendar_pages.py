"""The pages of calendars: their list, the year of one, and its form."""

import calendar as gregorian
import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any, BinaryIO, cast

import flask

from app import clock, db, errors, schemas
from app.enums import Role
from app.models import Calendar
from app.schedules import day_lists
from app.schedules.day_lists import found_days
from app.schedules.wording import descriptions
from app.tasks.calendars import calendar_days, calendar_effects, calendars
from punctual.errors import flat
from punctual.text import text_files, wording
from web.access import auth
from web.schemas import calendars as calendar_schemas
from web.ui import edits, once, refusals, rendering
from web.ui.rendering import blp, page, redirect

MAX_TASKS = 50

MAX_NAMED = 5
"""The number of affected tasks that the message after an edit names."""

MAX_MESSAGE = 800
"""The characters of that message, which must fit into a cookie."""

LABELS = {
    "holidays": "Public holidays",
    "categories": "Additional holiday categories",
    "weekend": "Weekend",
    "closed": "Closed days",
    "open": "Open days",
}

_TOO_LARGE = "A list of days can have up to 1 MiB. Nothing was saved. Choose a file with fewer years."

# the form has three lists and some short fields
rendering.LARGE_FORMS |= dict.fromkeys(
    ("ui.create_calendar", "ui.change_calendar"), (3 * found_days.MAX_LIST + rendering.MAX_FORM, _TOO_LARGE)
)


@dataclass(frozen=True, kw_only=True)
class Day:
    number: int
    is_open: bool
    reason: str | None
    """Why it is no ordinary working day or weekend."""


@blp.app_template_global()
def may_edit_calendars() -> bool:
    """Return whether the user may change calendars. All teams share them, so a restricted key may not."""
    actor = auth.actor()
    return auth.may(Role.EDITOR) and actor is not None and not actor.is_restricted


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
            years=range(found_days.FIRST_YEAR, found_days.LAST_YEAR + 1),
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
    return _save(None, None)


@blp.get("/calendars/<string:name>/edit")
def edit_calendar(name: str) -> flask.Response:
    with auth.transaction() as session:
        calendar = calendars.get(session, name)
    typed = {
        "holidays": calendar.holidays or "",
        "categories": ", ".join(calendar.categories or ()),
        "own_weekend": calendar.weekend is not None,
        "weekend": [calendar_days.WEEKDAYS[day] for day in calendar_days.weekend_of(calendar)],
        "closed": "\n".join(calendar.closed),
        "open": "\n".join(calendar.open),
        "shown": edits.shown(_comparable(calendars.definition(calendar))),
    }
    return _form(name, typed)


@blp.post("/calendars/<string:name>/edit")
def change_calendar(name: str) -> flask.Response:
    with auth.transaction() as session:
        current = calendars.definition(calendars.get(session, name))
    return _save(name, current)


@blp.post("/calendars/<string:name>/delete")
@once.view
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


def _save(existing: str | None, current: Mapping[str, Any] | None) -> flask.Response:
    """Save the form, or show its days and the affected tasks. If the input is invalid, show the errors."""
    form = flask.request.form
    typed = form.to_dict() | {"weekend": form.getlist("weekend")}
    given = {
        "name": existing or form.get("name", "").strip(),
        "holidays": form.get("holidays", "").strip() or None,
        "categories": re.findall(r"[^\s,;]+", form.get("categories", "")) or None,
        "weekend": form.getlist("weekend") if form.get("own_weekend") else None,
    }
    try:
        lists = _read_days(typed)
        days = {field: sorted(map(str, found.days)) for field, found in lists.items()}
        digest = hashlib.sha256(repr(days).encode()).hexdigest()
        # a request without this field does not come from the page, so nobody would see the days
        is_unseen = form.get("seen_days", digest) != digest and not _has_only_plain_dates(typed)
        is_dry = is_unseen or "preview" in form
        saved = _write(_with_unedited(given | days, current), current, is_dry=is_dry)
    except errors.Invalid as exc:
        return _form(existing, typed, _by_field(exc.errors))
    except edits.Overwrites as exc:
        sentence = exc.sentence("calendar", [LABELS[name] for name in exc.names])
        return _form(existing, typed | {"shown": exc.shown}, {"shown": [sentence]})
    if is_dry:
        has_names = any(name for found in lists.values() for name in found.days.values())
        preview = {"affected_tasks": [], "unchecked_tasks": 0} | saved | {"lists": lists, "has_names": has_names}
        return _form(existing, typed | {"seen_days": digest}, preview=preview)
    address = flask.url_for("ui.show_calendar", name=saved["name"])
    sentences = [f"Calendar {saved['name']} saved.", *_effect(saved)]
    return redirect(" ".join(sentences)[:MAX_MESSAGE], address, "lasting" if sentences[1:] else "message")


def _with_unedited(given: dict[str, Any], current: Mapping[str, Any] | None) -> dict[str, Any]:
    """Replace the fields that the user has not edited with their current values. Raise Overwrites."""
    if current is None:
        return given
    shown = flask.request.form.get("shown") or edits.shown(_comparable(current))
    edited = edits.edited(shown, _comparable(given), _comparable(current))
    return given | {name: value for name, value in current.items() if name not in edited}


def _comparable(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: sorted(value) if isinstance(value, list) else value for name, value in fields.items()}


def _has_only_plain_dates(typed: Mapping[str, Any]) -> bool:
    """Return whether the form has no file and one ISO date per line, so that nothing can be misread."""
    lines = [line.strip() for field in ("closed", "open") for line in typed.get(field, "").splitlines()]
    is_plain = all(re.fullmatch(r"(20\d\d-\d\d-\d\d)?", line) for line in lines)
    return is_plain and not flask.request.files.get("closed_file")


def _read_days(typed: dict[str, Any]) -> dict[str, day_lists.FoundDays]:
    """Return the closed and open days of the form. Raise Invalid.

    The days of a file join the typed ones, because a browser does not send it again after an error or a preview.
    """
    texts = {field: typed.get(field, "") for field in ("closed", "open")}
    if upload := flask.request.files.get("closed_file"):
        try:
            file = cast("BinaryIO", upload.stream)
            texts["closed_file"] = text_files.read(file, max_bytes=found_days.MAX_LIST)
        except text_files.Unreadable as exc:
            message = f"This file cannot be read: {exc}. Choose CSV or .ics."
            raise errors.Invalid(errors={"closed_file": [message]}) from exc
    order = typed.get("date_order") if typed.get("date_order") in day_lists.ORDERS else None
    lists, problems = {}, {}
    for field, text in texts.items():
        try:
            lists[field] = day_lists.read(text, clock.now().date(), order)
        except errors.Invalid as exc:
            problems[field] = [exc.message]
    if "closed_file" in lists and not lists["closed_file"].days:
        problems["closed_file"] = ["This file has no days."]
    if problems:
        raise errors.Invalid(errors=problems)
    if in_file := lists.pop("closed_file", None):
        lists["closed"].days |= in_file.days
        named = sorted(lists["closed"].days.items())
        typed["closed"] = "\n".join(f"{day} # {name}" if name else str(day) for day, name in named)
    return lists


def _write(given: dict[str, Any], current: Mapping[str, Any] | None, *, is_dry: bool) -> dict[str, Any]:
    fields = schemas.load(calendar_schemas.ImportedCalendarSchema(), given)
    name: str = fields.pop("name")
    public_days = calendars.public_days_for(name, fields, clock.now())
    save = calendar_effects.preview if is_dry else calendar_effects.save
    with auth.transaction() as session:
        calendars.lock(session, name)
        if current is None and calendars.stored_days(session, name) is not None:
            raise errors.Invalid(errors={"name": ["Another calendar has this name. Choose a different one."]})
        if current is not None and calendars.definition(calendars.get(session, name)) != current:
            sentence = "Somebody else changed this calendar at the same moment. Save it again."
            raise errors.Invalid(errors={"shown": [sentence]})
        return save(session, name, fields, public_days)[1]


def _effect(saved: Mapping[str, Any]) -> list[str]:
    names = wording.abridge([task.name[:60] for task in saved.get("affected_tasks", ())], MAX_NAMED)
    sentences = [f"It changes runs of {descriptions.join_words(names)}."] if names else []
    if saved.get("unchecked_tasks"):
        sentences.append(f"Further tasks that were not checked: {saved['unchecked_tasks']:,}.")
    return sentences


def _by_field(field_errors: errors.FieldErrors) -> dict[str, list[str]]:
    problems: dict[str, list[str]] = {}
    for (field, *_), sentence in flat(field_errors):
        problems.setdefault(field, []).append(refusals.reword(sentence, LABELS))
    return problems


def _form(
    name: str | None,
    typed: Mapping[str, Any],
    problems: Mapping[str, list[str]] | None = None,
    preview: Mapping[str, Any] | None = None,
) -> flask.Response:
    if not may_edit_calendars():
        raise errors.Forbidden("A key that is restricted to queues or labels cannot change the shared calendars.")
    return page(
        "calendar_form",
        422 if problems else 200,
        existing=name,
        typed=typed,
        problems=problems or {},
        preview=preview,
        places=calendar_days.places(),
        weekdays=calendar_days.WEEKDAYS,
    )
