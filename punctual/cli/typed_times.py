"""Read times as people type them: `2027-01-04`, `monday`, `tomorrow 07:00`, `7:30pm`.

The grammar is small on purpose. A text with two meanings, such as `next monday` or `01/02`, is rejected.
"""

import re
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
DAYS_FROM_TODAY = {"yesterday": -1, "today": 0, "tomorrow": 1}

_WEEKDAY_NUMBERS = {name: number for number, day in enumerate(WEEKDAYS) for name in (day, day[:3])}
_DAY = "|".join([r"[0-9]{4}-[0-9]{2}-[0-9]{2}", *DAYS_FROM_TODAY, *_WEEKDAY_NUMBERS])
_CLOCK = r"noon|(?:1[0-2]|0?[1-9])(?::[0-9]{2})? ?[ap]m|[0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]+)?)?"
_FORMS = (
    re.compile(rf"(?P<day>{_DAY})(?:(?:t|,? | at )(?P<clock>{_CLOCK}))?"),
    re.compile(rf"(?P<clock>{_CLOCK})(?: (?P<day>{_DAY}))?"),
)


def parse(text: str, now: datetime, zone: ZoneInfo | None, *, is_future: bool) -> datetime | None:
    """Return the time in a zone, by default this machine's, or None if the text has none of these forms.

    A weekday or a time of day alone is the next one, or the latest one unless `is_future`. A day alone is its start.
    Raise ValueError if the time does not exist, or if a clock change repeats it.
    """
    words = " ".join(text.lower().split())
    found = next(filter(None, (form.fullmatch(words) for form in _FORMS)), None)
    if found is None:
        return None
    try:
        clock = _clock(found["clock"])
        day = _day(found["day"], clock, now.astimezone(zone), is_future=is_future)
        naive = datetime.combine(day, clock)
        first, second = _aware(naive, zone), _aware(naive.replace(fold=1), zone)
        exists = first.astimezone(UTC).astimezone(zone).replace(tzinfo=None) == naive
    except (ValueError, OverflowError) as exc:
        raise ValueError(f"{text!r} is not a valid time: {exc}.") from None
    first, second = sorted([first, second], key=datetime.timestamp)
    if not found["clock"]:  # in some zones, the clocks change at midnight
        return first if exists else second.astimezone(UTC).astimezone(zone)
    place = zone or "this machine's time zone"
    if not exists:
        raise ValueError(f"{text} does not exist in {place}, because the clocks go forward. Choose another time.")
    if first.utcoffset() != second.utcoffset():
        raise ValueError(
            f"{text} occurs twice in {place}, because the clocks go back. "
            f"Write {first.isoformat()} or {second.isoformat()}."
        )
    return first


def is_day(text: str) -> bool:
    """Return whether a text names a day without a time of day."""
    return re.fullmatch(_DAY, text.strip().lower()) is not None


def end_of_day(start: datetime, zone: ZoneInfo | None) -> datetime:
    """Return the last millisecond of a day, also if a clock change repeats or skips its last hour."""
    last = datetime.combine(start.date(), time(23, 59, 59, 999_000, fold=1))
    try:
        return _aware(last, zone)
    except (ValueError, OverflowError):  # the system's zone ends before the last day of the year 9999
        return last.replace(tzinfo=start.tzinfo)


def with_minutes(text: str) -> str | None:
    """Return `friday 09:00` for `friday at 9`, which is rejected because it may mean the evening."""
    found = re.fullmatch(rf"({_DAY}),? (?:at )?([01]?[0-9]|2[0-3])", " ".join(text.lower().split()))
    return f"{found[1]} {found[2]:0>2}:00" if found else None


def _aware(naive: datetime, zone: ZoneInfo | None) -> datetime:
    return naive.replace(tzinfo=zone) if zone else naive.astimezone()


def _clock(text: str | None) -> time:
    if text is None:
        return time()
    if text == "noon":
        return time(12)
    if text.endswith("m"):
        hour, _, minute = text[:-2].strip().partition(":")
        return time(int(hour) % 12 + (12 if text.endswith("pm") else 0), int(minute or 0))
    hour, _, rest = text.partition(":")
    return time.fromisoformat(f"{hour:0>2}:{rest}")


def _day(text: str | None, clock: time, now: datetime, *, is_future: bool) -> date:
    if text in DAYS_FROM_TODAY:
        return now.date() + timedelta(days=DAYS_FROM_TODAY[text])
    if text and text not in _WEEKDAY_NUMBERS:
        return date.fromisoformat(text)
    step = timedelta(days=1 if is_future else -1)
    day = now.date()
    if (clock > now.time()) != is_future:
        day += step
    while text and day.weekday() != _WEEKDAY_NUMBERS[text]:
        day += step
    return day
