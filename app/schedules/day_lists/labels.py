"""Examines the words beside a date: its name, and signs that the date is not the whole meaning of its line."""

import re
from datetime import date

from app.schedules.day_lists import written_dates

MAX_NAME = 80

YEARS = re.compile(r"(?<!\d)20\d\d([-/](20)?[2-9]\d)?(?!\d)")
NUMBER = re.compile(r"(?<!\w)(?<!\bday )(\d\d?(?!\d)|\d{5})", re.IGNORECASE)
"""A number that may be a further day or a duration, unlike those in `Q1`, `Day 2` and `Armistice 1918`."""
DURATION = re.compile(r"\d ?(\w{1,20} )?(days|weeks?|tage|wochen?|jours|días)\b")
WORKING_DAY = re.compile(
    r"(?<!non.)(?<!no )(?<!not )\b(work(ing)? ?day|not closed|except|cancell?ed|observance|gedenktag)\b"
    r"|^(?!.*\bclosed\b).*(?<!not )\b(re)?opens?\b|^(no|false)\b(?! )|[补補上(]班",
    re.IGNORECASE,
)

_WEEKDAY_NAMES = (
    "monday tuesday wednesday thursday friday saturday sunday",
    "montag dienstag mittwoch donnerstag freitag samstag sonntag",
    "lundi mardi mercredi jeudi vendredi samedi dimanche",
    "lunes martes miércoles jueves viernes sábado domingo",
)
_WEEKDAYS = {name[:length] for names in _WEEKDAY_NAMES for name in names.split() for length in (2, 3, 4, 5, None)}
_ORDINAL = re.compile(
    r"^\W*(1st|2nd|3rd|1er|[123]\.) ?(?=[^\W\d]{3})|\d\d?(st|nd|rd|th|e) (?=day|anniv|birthday)|3 (?=kings|könige)"
)
_DAYS_OF_MONTHS = (
    re.compile(r"\b(?P<day>\d\d?)(?:st|nd|rd|th|er|\.)? (?:of |de )?(?P<month>\w+)"),
    re.compile(r"\b(?P<month>\w+)\.? (?P<day>\d\d?)(?:st|nd|rd|th)?\b"),
)
_REPLACED_DAY = re.compile(r"\b(observed for|moved from|instead of|in lieu of) [\w ./-]+")
_FOURTH_OF_JULY = re.compile(r"(^\W*|\()(july 4th|4th of july)")


def name(text: str) -> str:
    """Return a label without its separators."""
    words = " ".join(text[: 4 * MAX_NAME].split())
    return words.strip(' ,;:|"[]*#/-•\u2013\u2014')[:MAX_NAME]


def has_words(text: str) -> bool:
    """Return whether a text has words other than weekdays."""
    return not _WEEKDAYS.issuperset(re.findall(r"[^\W\d_]+", text.lower()))


def names_month_or_weekday(text: str) -> bool:
    words = {word.lower() for word in re.findall(r"[A-Z][^\W\d_]{3,}", text)}
    return not words.isdisjoint(_WEEKDAYS | written_dates.MONTHS.keys())


def names_other_weekday(text: str, day: date) -> bool:
    """Return whether a text is only the name of a weekday, and not that of this day."""
    word = text.lower().strip(" .,")
    return word in _WEEKDAYS and not any(names.split()[day.weekday()].startswith(word) for names in _WEEKDAY_NAMES)


def has_further_days(label: str, day: date, number: re.Pattern[str]) -> bool:
    """Return whether a label has a `number`, or a part of another date than `day`."""
    label = _REPLACED_DAY.sub("", label.lower())
    if abs(day - date(day.year, 7, 4)).days <= 1:  # the holiday keeps its name when it is observed on another day
        label = _FOURTH_OF_JULY.sub("", label)
    for pattern in _DAYS_OF_MONTHS:
        for match in pattern.finditer(label[:MAX_NAME]):
            if (int(match["day"]), written_dates.MONTHS.get(match["month"])) == (day.day, day.month):
                label = label.replace(match[0], "", 1)
    return written_dates.resembles_date(label) or number.search(_ORDINAL.sub("", label)) is not None
