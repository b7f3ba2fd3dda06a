"""Shifts of the time in a placeholder, such as the `-1d` of `{{scheduled_for-1d:%Y-%m-%d}}`."""

import re
from datetime import UTC, datetime, timedelta

from dateutil.relativedelta import relativedelta

UNITS: dict[str, timedelta | relativedelta] = {
    **dict.fromkeys(("min", "minute", "minutes"), timedelta(minutes=1)),
    **dict.fromkeys(("h", "hour", "hours"), timedelta(hours=1)),
    **dict.fromkeys(("d", "day", "days"), relativedelta(days=1)),
    **dict.fromkeys(("w", "week", "weeks"), relativedelta(weeks=1)),
    **dict.fromkeys(("mo", "month", "months"), relativedelta(months=1)),
    **dict.fromkeys(("y", "year", "years"), relativedelta(years=1)),
}
"""There is no `m`, because it may mean a minute or a month."""

PATTERN = rf"[+-][0-9]{{1,3}}(?:{'|'.join(UNITS)})"

ADVICE = "A shift has a sign, up to three digits and one unit: -30min, -1h, -1d, -1w, -1mo or +1y."

SHIFTED = re.compile(r"(?P<name>\w+)(?P<count>[+-][0-9]+)(?P<unit>[a-z]+)")


def apply(time: datetime, count: int, unit: str) -> datetime:
    """Shift a local time. Days and longer units keep the time of day, because a day may have 23 or 25 hours."""
    step = UNITS[unit]
    if isinstance(step, timedelta):
        return (time.astimezone(UTC) + step * count).astimezone(time.tzinfo)
    shifted: datetime = time + step * count
    return shifted
