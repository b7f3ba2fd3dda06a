"""Examines the words beside a date: its name, and signs that the date is no closed day."""

import re
from datetime import date

from app.schedules.day_lists import written_dates

MAX_NAME = 80

_WEEKDAY_NAMES = (
    "monday tuesday wednesday thursday friday saturday sunday",
    "montag dienstag mittwoch donnerstag freitag samstag sonntag",
    "lundi mardi mercredi jeudi vendredi samedi dimanche",
    "lunes martes miércoles jueves viernes sábado domingo",
)
_WEEKDAYS = {name[:length] for names in _WEEKDAY_NAMES for name in names.split() for length in (2, 3, 4, None)}
_WEEKDAYS.add("thurs")
_YEARS = re.compile(r"(?<!\d)20\d\d([-/](20)?[2-9]\d)?(?!\d)")
_NUMBER = re.compile(r"(?<!\w)(?<!\bday )(\d\d?(?!\d)|\d{5})")
"""A number that may be a further day or a duration, unlike those in `Q1`, `Day 2` and `Armistice 1918`."""
_ORDINAL = re.compile(r"^\W*(1st|2nd|3rd|1er|[123]\.) ?(?=[^\W\d]{3})|\d\d?(st|nd|rd|th|e) (?=day|anniv|birthday)")
_DAYS_OF_MONTHS = (
    re.compile(r"\b(?P<day>\d\d?)(?:st|nd|rd|th|er|\.)? (?:of |de )?(?P<month>\w+)"),
    re.compile(r"\b(?P<month>\w+)\.? (?P<day>\d\d?)(?:st|nd|rd|th)?\b"),
)
_FOURTH_OF_JULY = re.compile(r"(^\W*|\()(july 4th|4th of july)")
_STAMP = re.compile(
    r"\b(updated|exported|printed|created|generated|published|revised|issued|modified|^as of|^stand)( on| at)?\W*$",
    re.IGNORECASE,
)
_BEFORE_STAMP = re.compile(r"\W*((this|list|file|page|date|was|last) )*", re.IGNORECASE)
_NAME_OF_LIST = re.compile(
    r"holidays|closures|(closed|closing) days|days off|calendar|(school|academic|fiscal) year|\bvalid\b"
    r"|feiertage|schließtage|kalender|schuljahr|fériés|festivos",
    re.IGNORECASE,
)
_OBSERVANCE = re.compile(r"\b(observance|gedenktag)\b", re.IGNORECASE)
_WORKING_DAY = re.compile(
    r"(?<!non.)(?<!no )(?<!not )\b(work(ing)? ?day|(re)?opens?|not closed|except|cancell?ed)\b|^(no|false)\b(?! )"
    r"|[补補上(\uff08]班",
    re.IGNORECASE,
)


def name(text: str) -> str:
    """Return a label without its separators."""
    words = " ".join(text[: 4 * MAX_NAME].split())
    return words.strip(' ,;:|"[]*#/-•\u2013\u2014')[:MAX_NAME]


def has_words(text: str) -> bool:
    """Return whether a text has words other than weekdays."""
    return not _WEEKDAYS.issuperset(re.findall(r"[^\W\d_]+", text.lower()))


def names_other_weekday(text: str, day: date) -> bool:
    """Return whether a text is only the name of a weekday, and not that of this day."""
    word = text.lower().strip(" .,")
    return word in _WEEKDAYS and not any(names.split()[day.weekday()].startswith(word) for names in _WEEKDAY_NAMES)


def is_title(text: str) -> bool:
    """Return whether a line has no numbers but years, so that it cannot hide a day."""
    return not any(map(str.isdigit, _YEARS.sub("", text)))


def is_stamp(before_date: str) -> bool:
    """Return whether the words before a date mark it as the date of the list itself."""
    stamp = _STAMP.search(before_date[:MAX_NAME])
    return stamp is not None and _BEFORE_STAMP.fullmatch(before_date[: stamp.start()]) is not None


def may_be_stamp(before_date: str) -> bool:
    """Return whether words end like a stamp, although they may name a day, as `Results published` does."""
    return _STAMP.search(before_date[-MAX_NAME:]) is not None


def names_list(label: str) -> bool:
    """Return whether a label names a whole list, as `Holidays` does and `Plant closed` does not."""
    return _NAME_OF_LIST.search(label) is not None


def has_unread_digits(label: str, day: date) -> bool:
    """Return whether a label has numbers that may mean further days."""
    if not any(map(str.isdigit, label)):
        return False
    label = label.lower()
    if abs(day - date(day.year, 7, 4)).days <= 1:  # the holiday keeps its name when it is observed on another day
        label = _FOURTH_OF_JULY.sub("", label)
    for pattern in _DAYS_OF_MONTHS:
        for match in pattern.finditer(label[:MAX_NAME]):
            if (int(match["day"]), written_dates.MONTHS.get(match["month"])) == (day.day, day.month):
                label = label.replace(match[0], "", 1)
    return written_dates.resembles_date(label) or _NUMBER.search(_ORDINAL.sub("", label)) is not None


def doubt(label: str, description: str = "") -> str | None:
    """Return the warning for an entry that calls itself an observance or a working day."""
    if _OBSERVANCE.search(f"{label} {description}"):
        return "Observances were read too. Remove those on which you work"
    if _WORKING_DAY.search(label):
        return "These entries were read like the others, but may be working days"
    return None
