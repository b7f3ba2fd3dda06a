"""`/schedules`: check a schedule before a task uses it, and read days before a calendar gets them."""

from typing import Any

from app import clock, errors
from app.schedules import day_lists
from app.tasks.timing import upcoming
from web.blueprint import Blueprint
from web.schemas import calendars, common

Fields = dict[str, Any]

blp = Blueprint("schedules", "Schedules and their next slots.")


@blp.view("POST", "/schedules/preview")
@blp.arguments(common.PreviewSchema)
@blp.response(200, common.PreviewResultSchema)
def preview(fields: Fields) -> upcoming.Preview:
    """Describe a schedule in words and list its next slots."""
    return upcoming.preview(clock.now(), fields["schedule"], fields["count"])


@blp.view("POST", "/schedules/days")
@blp.arguments(calendars.DayListSchema)
@blp.response(200, calendars.FoundDaysSchema)
def read_days(fields: Fields) -> Fields:
    """Read the days in typed lines, CSV or iCalendar, for the `closed` or `open` days of a calendar."""
    try:
        found = day_lists.read(fields["text"], clock.now().date(), fields["date_order"])
    except errors.Invalid as exc:
        raise errors.Invalid(errors={"text": [exc.message]}) from exc
    return {"days": sorted(found.days), "coming": found.coming, "warnings": []}
