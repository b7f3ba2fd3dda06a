"""The schedule fields of the task form, and the schedule, start and end that they stand for."""

from typing import Any

from app import errors
from web.ui import form_values
from web.ui.fields import periods, pickers
from web.ui.fields.inputs import UNITS, TaskInputs
from web.ui.form_values import parse_number


def read(form: TaskInputs) -> dict[str, Any]:  # noqa: PLR0911 - one for each type
    """Return the schedule as JSON for the API's schema. May raise Invalid."""
    zone = form.text("timezone") or "UTC"
    form_values.time_zone(zone)
    match form.text("kind"):
        case "cron" | "weekly" | "monthly":
            return {"type": "cron", **_cron(form), "timezone": zone, **_calendar(form)}
        case "once" if not form.text("at"):
            raise errors.Invalid(errors={"at": ["Choose a date and a time."]})
        case "interval":
            every = parse_number(form.text("every"), None)
            anchor = form_values.parse_local_time(form.text("anchor"), zone, "anchor")
            anchor = periods.anchor(anchor, bounds(form)["starts_at"], form.task)
            seconds = round(every * _unit_seconds(form), 3) if isinstance(every, int | float) else every
            return {"type": "interval", "every": seconds, "anchor": anchor, "from_end": bool(form.from_end.data)}
        case "once":
            return {"type": "once", "at": form_values.parse_local_time(form.text("at"), zone, "at")}
        case "rrule":
            starts = form_values.parse_local_time(form.text("starts"), zone, "starts")
            return {
                "type": "rrule",
                "rule": form.text("rule"),
                "starts": starts,
                "timezone": zone,
                **_calendar(form),
            }
        case "after":
            return {"type": "after", "task": form.exact_text("predecessor"), "on": form.text("outcome")}
        case "manual":
            return {"type": "manual"}
        case "now":
            # the task has already run: a new schedule of this type would run it again
            was_now = form.task is not None and form.task.schedule["type"] == "now"
            return dict(form.task.schedule) if form.task and was_now else {"type": "now"}
        case _:
            raise errors.Invalid(errors={"kind": ["Choose one of them."]})


def bounds(form: TaskInputs) -> dict[str, str | None]:
    """Return `starts_at` and `ends_at`. May raise Invalid."""
    zone = form.text("timezone") or "UTC"
    return {
        "starts_at": form_values.parse_local_time(form.text("starts_at"), zone, "starts_at"),
        "ends_at": periods.parse_end(form.text("ends_at"), form.text("ends_time"), zone),
    }


def _cron(form: TaskInputs) -> dict[str, Any]:
    if form.text("kind") == "weekly":
        return {"expression": pickers.weekly(form.text("time"), form.days.data or ()), "also": []}
    if form.text("kind") == "monthly":
        return {"expression": pickers.monthly(form.text("time"), form.text("month_day")), "also": []}
    also = [line for line in form.text("also").splitlines() if line.strip()]
    return {"expression": form.text("expression"), "also": also}


def _calendar(form: TaskInputs) -> dict[str, Any]:
    """Return None for no calendar, because a change keeps the fields that it omits."""
    name = form.text("calendar") or None
    working_day = parse_number(form.text("working_day").replace("\u2212", "-"), None)
    on_closed: str | None = form.text("on_closed")
    stored = form.task.schedule.get("on_closed") if form.task else None
    # a new choice without an effect stays, so that the schema rejects it
    if (name is None or working_day is not None) and on_closed in {"", "skip", stored}:
        on_closed = None
    return {"calendar": name, "on_closed": on_closed, "working_day": working_day}


def _unit_seconds(form: TaskInputs) -> int:
    unit = form.text("unit")
    if unit not in UNITS:
        raise errors.Invalid(errors={"unit": ["Choose one of them."]})
    return int(unit)
