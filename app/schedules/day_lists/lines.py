"""Reads the days of lines of text. Each digit of a line is understood, or a message names the line."""

import itertools
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from typing import NamedTuple

from app import errors
from app.schedules.day_lists import labels, long_lists, tables, written_dates
from app.schedules.day_lists.entries import NO_DATE, Entry, split_comment
from app.schedules.day_lists.found_days import FUTURE_YEARS, MAX_DAYS, FoundDays, sentence
from app.schedules.day_lists.written_dates import Written

_DASH = r"[-\u2010-\u2015~\u301c]|\.{2,3}|to|until|through|thru|bis|au"
_ARROW = r"[-=]{1,2}>|[→⇒⟶➔]"
_RANGE = re.compile(rf" ?({_ARROW}|{_DASH}|till|--|/) ?(?P<weekday>[^\W\d]{{2,10}}\.?,? )?", re.IGNORECASE)
"""The text between the ends of a range, which may end with a weekday."""
_NEXT_CELL = re.compile(r'"? ?[\t;,|] ?"?')
_JOINT = rf" ?({_DASH}|[/&+]|and|und) ?"
_START_OF_RANGE = re.compile(rf"(?<![\w:])\d{{1,2}}(\.|st|nd|rd|th)?{_JOINT}$", re.IGNORECASE)
_END_OF_RANGE = re.compile(rf"{_JOINT}\d{{1,2}}(?![\w:]|\. ?[^\W\d]{{10}})", re.IGNORECASE)
_NUMBERING = re.compile(r"\(?(\d{1,5})[.):,;\t ]+")

_DAY = timedelta(days=1)
_LAST_MINUTE = timedelta(hours=23, minutes=59)

_SHORTEST_HALF_DAY = timedelta(hours=3)
"""Among whole days, a shorter entry is an appointment, and does not close its day."""

_SHORTEST_TITLE = timedelta(days=270)
"""A range of this length above other days may be the period of the list, such as a school year."""


class _Span(NamedTuple):
    """A range of days or a single day, with the times of its ends if it has any."""

    first: date
    last: date
    starts: timedelta | None
    ends: timedelta | None

    @property
    def ends_at_midnight(self) -> bool:
        return self.ends is not None and not self.ends

    @property
    def is_short(self) -> bool:
        if self.first != self.last or not self.starts or not self.ends:
            return False
        return timedelta(0) < self.ends - self.starts < _SHORTEST_HALF_DAY


@dataclass(kw_only=True)
class _Line:
    entry: Entry
    spans: list[_Span]
    label: str
    starts_with_words: bool


def read(text: str, found: FoundDays, order: str | None) -> None:
    """Add the days of a text. Raise Invalid."""
    texts = _normalize(text).split("\n")
    if len(texts) > MAX_DAYS:
        texts = list(long_lists.without_repeated(texts))
    joint = _NEXT_CELL if tables.starts_with_ranges(texts) else _RANGE
    long_lists.check_limit("\n".join(texts), found.today, order, joint=joint, longest=_SHORTEST_TITLE)
    header = tables.find_header(texts)
    entries = list(tables.entries(texts, header, found) if header else _entries(texts))
    order = order or written_dates.order_of(written for entry in entries for written in entry.dates)
    lines = _parse_all(entries, found, order)
    if not header:
        lines = _without_titles(lines, found)
    lines = _without_appointments(lines, found)
    _warn_of_midnights(lines, found)
    for line in lines:
        try:
            _add(line, found)
        except ValueError as exc:
            raise _refusal(line.entry, exc) from exc


def _refusal(entry: Entry, reason: object) -> errors.Invalid:
    return errors.Invalid(f"{sentence(str(entry))}: {reason}.")


def _normalize(text: str) -> str:
    """Replace the spaces, hyphens and digits of word processors and other scripts by plain ones."""
    if not text.isascii():
        for char in set(text):
            if unicodedata.category(char) == "Cf":
                text = text.replace(char, "")
        text = re.sub(r"[\u2010-\u2013\u2212](?<=\w.)(?=\w)", "-", unicodedata.normalize("NFKC", text))
    return re.sub("  +", " ", text).replace("\r\n", "\n").replace("\r", "\n")


def _entries(texts: Sequence[str]) -> Iterator[Entry]:
    for number, line in enumerate(texts, 1):
        text, comment = split_comment(line)
        if any(map(str.isalnum, text)):
            yield Entry(number, text, written_dates.find(text), comment=comment)


def _parse_all(entries: Sequence[Entry], found: FoundDays, order: str | None) -> list[_Line]:
    lines: list[_Line] = []
    has_dates = any(entry.dates for entry in entries)
    number = 0
    for entry in entries:
        if not entry.dates:
            _leave_out(entry, found, may_be_title=has_dates and not lines)
            continue
        before = entry.text[: entry.dates[0].start]
        # any other number may be a day, as in "24, 25 December 2027"
        numbering = None if _START_OF_RANGE.fullmatch(before) else _NUMBERING.match(before)
        if numbering and int(numbering[1]) in {1, number + 1}:
            number = int(numbering[1])
            if "," not in numbering[0] or not numbering[0].endswith(" "):
                before = before[numbering.end() :]
        try:
            lines.append(_parse(entry, before, found, order))
        except ValueError as exc:
            raise _refusal(entry, exc) from exc
    return lines


def _leave_out(entry: Entry, found: FoundDays, *, may_be_title: bool) -> None:
    is_title = labels.is_title(entry.text)
    if not is_title and written_dates.starts_like_date(entry.text):
        raise _refusal(entry, "this is no whole date. Write 2027-12-24, or *-12-24 for every year")
    if not may_be_title or not is_title:
        found.warn(NO_DATE, entry)
    elif re.search(r"\w\"?([;\t|]|,(?! ))\"?\w", entry.text):
        found.warn("These columns were not understood. Name one “date”, or two “start” and “end”", entry)


def _parse(entry: Entry, before: str, found: FoundDays, order: str | None) -> _Line:
    """Read the first date or range of a line. Read all of them if the line has nothing else."""
    ranges, others = _group(entry, found)
    if _starts_range(before[-20:]) or _END_OF_RANGE.match(others[0][:20]):
        raise ValueError("write a range with two whole dates, as in 2027-12-27 to 2027-12-31")
    label = " ".join([before, *others])
    if ranges[1:] and re.search(r"\w", label):
        if not re.search(r"[\w(]", others[0]):
            raise ValueError("these dates may be single days or a range. Write one per line, or put “to” between them")
        found.warn("Only the first date or range of these lines was read", entry)
        ranges = ranges[:1]
    spans = [span for ends in ranges for span in _spans(ends, found.today.year, order)]
    if ranges[1:] and _may_be_range(ranges, others, spans):
        found.warn("These dates were read as single days. For a range, put “to” between them", entry)
    if any(written.has_doubtful_year for written in entry.dates):
        found.warn("Two digits were read as a year. Write it with four", entry)
    if before and not ranges[0][0].is_yearly and labels.names_other_weekday(before, spans[0].first):
        found.warn("The weekday does not fit the date, which was read. Check the day and the year", entry)
    has_words = bool(before) and labels.has_words(before)
    label = f"{label} {entry.label}"
    if labels.has_unread_digits(label, spans[0].first):
        found.warn("Numbers beside the date were not read. If they are only a note, put # before it", entry)
    if not has_words:
        label = label.removeprefix(before)
    return _Line(entry=entry, spans=spans, label=labels.name(label), starts_with_words=has_words)


def _group(entry: Entry, found: FoundDays) -> tuple[list[list[Written]], list[str]]:
    """Return the single dates and ranges of a line, and the text after each."""
    ranges, others = [[entry.dates[0]]], []
    for earlier, later in itertools.pairwise(entry.dates):
        between = entry.text[earlier.end : later.start]
        if len(ranges[-1]) == 1 and (joint := _RANGE.fullmatch(between)):
            ranges[-1].append(later)
            is_interval = between == "/" and earlier.parts.get("mark") == "-"  # as in ISO 8601
            if ("/" in between and not is_interval) or labels.has_words(joint["weekday"] or ""):
                found.warn("These dates were read as a range. For single days, write one per line", entry)
        else:
            ranges.append([later])
            others.append(between)
    return ranges, [*others, entry.text[entry.dates[-1].end :]]


def _starts_range(before: str) -> bool:
    """Return whether the text before a date is the start of a range without a year, such as `24.12. - `."""
    if not before:
        return False
    if _START_OF_RANGE.search(before):
        return True
    return written_dates.resembles_date(before) and re.search(f"{_JOINT}$", before) is not None


def _may_be_range(ranges: Sequence[Sequence[Written]], separators: Sequence[str], spans: Sequence[_Span]) -> bool:
    if "".join(separators).strip(" \t,;|&+.\"'[]"):
        return True
    is_pair = [len(ends) for ends in ranges] == [1, 1]
    return is_pair and spans[-1].first - spans[0].last > _DAY


def _spans(ends: Sequence[Written], year: int, order: str | None) -> list[_Span]:
    start, end = ends[0], ends[-1]
    if start.is_yearly != end.is_yearly:
        raise ValueError("both ends of a range need a year, or both need *")
    years = range(year, year + FUTURE_YEARS + 1)
    firsts = start.days(order, years)
    if start is end:
        return [_Span(first, end.last_day(first), start.time, None) for first in firsts]
    lasts = end.days(order, years)
    if len(firsts) != len(lasts):
        raise ValueError("29 February cannot be the end of a yearly range. Write it on its own line")
    if start.is_yearly and lasts[0] < firsts[0]:  # across New Year, so this year starts within such a range
        firsts, lasts = [date(year, 1, 1), *firsts], end.days(order, range(year, years.stop + 1))
    return [_Span(first, end.last_day(last), start.time, end.time) for first, last in zip(firsts, lasts, strict=True)]


def _without_titles(lines: list[_Line], found: FoundDays) -> list[_Line]:
    """Leave out the lines whose dates describe the list itself, and warn of those that may do so."""
    if not lines[1:]:
        return lines
    kept: list[_Line] = []
    plain = [line.entry.line for line in lines if not line.starts_with_words]
    for line, following in itertools.zip_longest(lines, lines[1:]):
        entry, span = line.entry, line.spans[0]
        is_heading = line.label and following and span.first <= following.spans[0].first <= span.last
        is_period = is_heading and span.last - span.first >= _SHORTEST_TITLE
        before = entry.text[: entry.dates[0].start] if line.starts_with_words else ""
        if labels.is_stamp(before) or (is_period and labels.names_list(line.label)):
            found.warn("Titles and notes were left out with their dates", entry)
            continue
        stands_out = line.starts_with_words and (plain or labels.may_be_stamp(before))
        if stands_out or is_period or (is_heading and not kept and span.first < span.last):
            found.warn("These lines were read as days. If one is a title or a note, put # before it", entry)
        kept.append(line)
    return kept


def _without_appointments(lines: list[_Line], found: FoundDays) -> list[_Line]:
    """Leave out short entries. A list that has no others, such as one of maintenance windows, means their days."""
    kept = [line for line in lines if not line.spans[0].is_short]
    if not kept:
        return lines
    for line in lines:
        if line.spans[0].is_short:
            found.warn("Entries of a few hours were left out", line.entry)
    return kept


def _warn_of_midnights(lines: Sequence[_Line], found: FoundDays) -> None:
    """Calendar programs end a range at the next midnight, but spreadsheets append 00:00 to its last day."""
    ranges = [(line.entry, span) for line in lines for span in line.spans if span.ends_at_midnight]
    if any(span.first == span.last for _, span in ranges):  # only a spreadsheet writes a single day so
        return
    reason = "These ranges end at 00:00, but their last date was included. Write the last day without a time"
    for entry, _ in ranges:
        if not entry.ends_before:
            found.warn(reason, entry)


def _add(line: _Line, found: FoundDays) -> None:
    entry = line.entry
    for span in line.spans:
        if span.starts or (span.ends and span.ends < _LAST_MINUTE):
            found.warn("Times were ignored, so these entries count as whole days", entry)
        last = span.last - _DAY if entry.ends_before and span.first < span.last else span.last
        found.add(entry, span.first, last, line.label or labels.name(entry.comment))
    if line.label and (doubt := labels.doubt(line.label)):
        found.warn(doubt, entry)
