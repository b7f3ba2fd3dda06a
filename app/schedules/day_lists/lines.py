"""Reads the days of lines of text. A line that has a second reading is refused by its number."""

import itertools
import re
import unicodedata
from collections.abc import Iterator, Sequence
from datetime import date, timedelta

from app.schedules.day_lists import labels, tables, written_dates
from app.schedules.day_lists.entries import NO_DATE, Entry, split_comment
from app.schedules.day_lists.found_days import FUTURE_YEARS, FoundDays
from app.schedules.day_lists.written_dates import Written

_DASH = r"[-\u2010-\u2015~\u301c]|\.{2,3}|to|until|through|thru|bis|au"
_RANGE = re.compile(rf" ?([-=]{{1,2}}>|[→⇒⟶➔]|{_DASH}|till|--) ?(?P<weekday>[^\W\d]{{2,10}}\.?,? )?", re.IGNORECASE)
"""The text between the ends of a range, which may end with a weekday."""
_SHORT_START = re.compile(rf"(?<![\w:])[\d.]{{1,6}}(st|nd|rd|th)? ?({_DASH}|[/&+]|and|und) ?$", re.IGNORECASE)
_NUMBERING = re.compile(r"\(?(\d{1,5})([.):;\t ]+|,(?! \d\d?[a-z.]*[ ,]))")
_STAMP = re.compile(
    r"\b(updated|exported|printed|created|generated|published|revised|issued|modified|as of|^stand)( on| at)?\W*$",
    re.IGNORECASE,
)
_NAME_OF_LIST = re.compile(r"(?i)\W{0,9}(holidays|closures|closed days|calendar|\w{1,20} year|valid|feiertage)\b")
_OPEN_DAYS = re.compile(r"\W*(open|work(ing)? ?days|not closed|except|observances)\b", re.IGNORECASE)
_DAY = timedelta(days=1)
_LAST_MINUTE = timedelta(hours=23, minutes=59)

_SHORTEST_PERIOD = timedelta(days=27)
"""A named range of this length above one of its days may be the period of the list, such as a month."""

_NOTE = "this may be a day, a title or a note. Write only the date, or put # before the line"
_TWO_DATES = "these dates may be single days or a range. Write one per line, or put “to” between them"


def read(text: str, found: FoundDays, order: str | None) -> None:
    """Add the days of a text. Raise Invalid."""
    texts = _normalize(text).split("\n")
    header = tables.find_header(texts)
    entries = _without_titles(tables.entries(texts, header) if header else _entries(texts), is_table=bool(header))
    order = order or written_dates.order_of(written for dates in entries.values() for written in dates)
    has_leading_names = not header and all(labels.has_words(entry.text[: entries[entry][0].start]) for entry in entries)
    # calendar programs end a range at the next midnight, but only spreadsheets write a single day as 00:00 to 00:00
    includes_midnight = any(
        dates[1:] and dates[0].parts == dates[1].parts and dates[0].time is not None for dates in entries.values()
    )
    period: tuple[Entry, date, date] | None = None
    for entry, dates in entries.items():
        try:
            ranges, label = _split(entry, dates, has_leading_names=has_leading_names)
            for ends in ranges:
                _check_times(ends, is_midnight_known=includes_midnight or entry.ends_before)
            spans = [span for ends in ranges for span in _spans(ends, found.today.year, order)]
            _check_words(entry, entry.text[: dates[0].start], label, spans[0][0])
            if [len(ends) for ends in ranges] == [1, 1] and spans[-1][0] - spans[0][1] > _DAY:
                raise entry.refusal(_TWO_DATES)
            name = labels.name(f"{label} {entry.label}") or labels.name(entry.comment)
            for first, last in spans:
                found.add(first, last - _DAY if entry.ends_before and first < last else last, name)
        except ValueError as exc:
            raise entry.refusal(exc) from exc
        first, last = spans[0]
        if period and (period[1] <= first <= period[2] or _NAME_OF_LIST.match(period[0].label)):
            raise period[0].refusal(_NOTE)
        is_like_title = entry == next(iter(entries)) or _NAME_OF_LIST.match(label)
        is_long = is_like_title and labels.has_words(label) and last - first >= _SHORTEST_PERIOD
        period = (Entry(entry.line, entry.text.removesuffix(label), label), first, last) if is_long else None


def _normalize(text: str) -> str:
    """Replace the spaces, hyphens and digits of word processors and other scripts by plain ones."""
    for char in set(text):
        if unicodedata.category(char) == "Cf":
            text = text.replace(char, "")
    text = re.sub(r"[\u2010-\u2013\u2212](?<=\w.)(?=\w)", "-", unicodedata.normalize("NFKC", text))
    return re.sub("  +", " ", text).replace("\r\n", "\n").replace("\r", "\n")


def _entries(texts: Sequence[str]) -> Iterator[Entry]:
    count = 0
    for number, line in enumerate(texts, 1):
        text, comment = split_comment(line)
        # any other number may be a day, as in "24 25 December 2027"
        if (numbering := _NUMBERING.match(text)) and int(numbering[1]) in {1, count + 1}:
            dates = written_dates.find(text)
            if dates and numbering.end() <= dates[0].start and not _SHORT_START.search(text[: dates[0].start]):
                count, text = int(numbering[1]), text[numbering.end() :]
        yield Entry(number, text, comment=comment, is_only_line=len(texts) == 1)


def _without_titles(entries: Iterator[Entry], *, is_table: bool) -> dict[Entry, list[Written]]:
    """Return the dates of each entry. A title stands above the days or after an empty line, or names a year."""
    dated: dict[Entry, list[Written]] = {}
    seen = set()
    may_be_title, last_title = not is_table, None
    for entry in entries:
        if not re.search(r"[^\W_]", entry.text):
            may_be_title = True
        elif entry[1:] in seen:
            may_be_title = False
        elif dates := written_dates.find(entry.text):
            dated[entry], may_be_title, last_title = dates, False, None
            seen.add(entry[1:])
        elif _may_be_day(entry, is_below_days=bool(dated), may_be_title=may_be_title, is_table=is_table):
            last_title = entry
    if last_title:  # no day follows it, so it may be a day or a month itself
        raise last_title.refusal(NO_DATE)
    return dated


def _may_be_day(entry: Entry, *, is_below_days: bool, may_be_title: bool, is_table: bool) -> bool:
    """Return whether a line without a date is a title only if days follow it. Raise Invalid if it is no title."""
    text = entry.text
    names_list = _NAME_OF_LIST.search(text)
    without_version = re.sub(r"\bv\d[\d.]*", "", text)
    if names_list and not is_below_days and not written_dates.resembles_date(without_version):
        return False
    if labels.NUMBER.search(labels.YEARS.sub("", text)) or not (may_be_title or labels.YEARS.search(text)):
        raise entry.refusal(NO_DATE)
    if is_below_days and _OPEN_DAYS.match(text):
        raise entry.refusal("the lines below it may be working days. Remove them, or put # before this line")
    if names_list or not is_below_days:
        return False
    if is_table and not may_be_title and labels.has_words(text):
        raise entry.refusal(NO_DATE)
    return labels.names_month_or_weekday(text) or not (may_be_title or is_table)


def _split(entry: Entry, dates: Sequence[Written], *, has_leading_names: bool) -> tuple[list[list[Written]], str]:
    """Return the single dates and ranges of a line, and its other text. Raise ValueError."""
    before, after = entry.text[: dates[0].start], entry.text[dates[-1].end :]
    if _SHORT_START.search(before[-20:]) or re.match(rf" ?({_DASH}|[/&+]) ?\d\d?\.?$", after):
        raise ValueError("write a range with two whole dates, as in 2027-12-27 to 2027-12-31")
    if labels.has_words(before) and (not has_leading_names or _STAMP.search(before[-labels.MAX_NAME :])):
        raise ValueError(_NOTE)
    ranges = [[dates[0]]]
    for earlier, later in itertools.pairwise(dates):
        between = entry.text[earlier.end : later.start]
        joint = _RANGE.fullmatch(between)
        is_interval = between == "/" and earlier.parts.get("mark") == "-"  # as in ISO 8601
        if len(ranges[-1]) == 1 and (is_interval or (joint and not labels.has_words(joint["weekday"] or ""))):
            ranges[-1].append(later)
        elif between.strip(" \t,;|&+.\"'[]") or re.search(r"\w", before + after):
            raise ValueError(_TWO_DATES)
        else:
            ranges.append([later])
    return ranges, f"{before} {after}" if re.search(r"\d", before) or labels.has_words(before) else after


def _check_words(entry: Entry, before: str, label: str, day: date) -> None:
    if labels.names_other_weekday(before, day) and "*-" not in entry.text:
        raise ValueError(f"{day} is a {day:%A}. Correct the date or the weekday")
    if labels.has_further_days(label, day, labels.NUMBER) or labels.has_further_days(entry.label, day, labels.DURATION):
        raise ValueError(
            "its numbers may mean further days. Write a range with two whole dates, or put # before a note"
        )
    if labels.WORKING_DAY.search(labels.name(f"{label} {entry.label}")):
        raise ValueError("this may be a working day. Remove the line, or put # before its name to include the day")


def _check_times(ends: Sequence[Written], *, is_midnight_known: bool) -> None:
    end = ends[1].time if ends[1:] else None
    if ends[0].time or (end and end < _LAST_MINUTE):
        raise ValueError("a calendar has only whole days. Remove the times, or the line")
    if end is not None and not end and not is_midnight_known:
        raise ValueError(
            "a range that ends at 00:00 may or may not include that date. Write its last day without a time"
        )


def _spans(ends: Sequence[Written], year: int, order: str | None) -> list[tuple[date, date]]:
    start, end = ends[0], ends[-1]
    if start.is_yearly != end.is_yearly:
        raise ValueError("both ends of a range need a year, or both need *")
    years = range(year, year + FUTURE_YEARS + 1)
    firsts, lasts = start.days(order, years), end.days(order, years)
    if len(firsts) != len(lasts):
        raise ValueError("29 February cannot be the end of a yearly range. Write it on its own line")
    if start.is_yearly and lasts[0] < firsts[0]:  # across New Year, so this year starts within such a range
        firsts, lasts = [date(year, 1, 1), *firsts], end.days(order, range(year, years.stop + 1))
    return [(first, end.last_day(last)) for first, last in zip(firsts, lasts, strict=True)]
