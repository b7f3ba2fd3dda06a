"""Reads days from lines of text, with or without the header of a table."""

import csv
import re
import unicodedata
from collections.abc import Iterator, Sequence
from datetime import date, timedelta
from typing import NamedTuple

from app import errors
from app.schedules.day_lists import written_dates
from app.schedules.day_lists.found_days import FUTURE_YEARS, FoundDays, quoted, sentence

_START = r"(start|begin|first)\w*( ?(date|day))?|(date )?from( date)?|von|du|desde"
_END = r"(end\w*|last)( ?(date|day))?|(date )?(to|until|through)( date)?|bis|au|hasta"
_DAY = r"dates?|datum|fecha|data|day|tag|jour|日付|日期"
_HEADING = re.compile(rf"{_START}|(.{{1,30}} )?({_DAY})( of .{{1,30}})?|.{{0,30}}(date|datum|月日)")
_DASH = r"[-\u2010-\u2015~\u301c]|\.{2,3}|to|until|through|thru|bis|au"
_RANGE = re.compile(rf" ?({_DASH}|--|/) ?([^\W\d]{{2,9}}\.?,? )?", re.IGNORECASE)
"""The text between the ends of a range, which may end with a weekday."""
_JOINT = rf" ?({_DASH}|[/&+]|and|und) ?"
_START_OF_RANGE = re.compile(rf"(?<![\w:])\d{{1,2}}(\.|st|nd|rd|th)?{_JOINT}$", re.IGNORECASE)
_END_OF_RANGE = re.compile(rf"{_JOINT}\d{{1,2}}(?![\w:])", re.IGNORECASE)
_COMMENT = re.compile(r"(^| )(#|//).*")
_SERIAL = re.compile(r"[3-7]\d{4}(\.0+)?")
_SERIAL_ZERO = date(1899, 12, 30)
_MIDNIGHT = re.compile(r"0?0:00(:00)?|12:00(:00)? ?AM", re.IGNORECASE)

_NO_DATE = "Lines without a date such as 2027-12-24 were left out"


class _Entry(NamedTuple):
    """The text of a line or row that should contain its days."""

    line: int
    text: str
    ends_before: bool = False
    """Whether a range ends at the midnight before its last date, as in the exports of Outlook."""

    @property
    def place(self) -> str:
        return f"line {self.line} {quoted(self.text)}"


def read(text: str, found: FoundDays, order: str | None) -> None:
    """Add the days of a text. Raise Invalid."""
    lines = [_normalize(line) for line in re.split(r"\r\n?|\n", text)]
    entries = [entry for entry in _entries(lines, found) if re.search(r"\w", entry.text)]
    dates = [written_dates.find(entry.text) for entry in entries]
    order = order or written_dates.order_of(date_ for of_entry in dates for date_ in of_entry)
    for entry, written in zip(entries, dates, strict=True):
        try:
            if written:
                _add(entry, written, found, order)
            elif written_dates.resembles_date(entry.text):
                raise ValueError("this is no whole date. Write 2027-12-24, or *-12-24 for every year")  # noqa: TRY301
            elif found.days or not any(dates):  # otherwise it is a title
                found.left_out[_NO_DATE].append(entry.place)
        except ValueError as exc:
            raise errors.Invalid(f"{sentence(entry.place)}: {exc}.") from exc


def _normalize(line: str) -> str:
    """Replace the spaces, hyphens and digits of word processors and other scripts by plain ones."""
    visible = "".join(char for char in line if unicodedata.category(char) != "Cf")
    plain = re.sub(r"(?<=\w)[\u2010-\u2013\u2212](?=\w)", "-", unicodedata.normalize("NFKC", visible))
    return re.sub(" +", " ", plain)


def _add(entry: _Entry, written: Sequence[written_dates.Written], found: FoundDays, order: str | None) -> None:
    """Add the first date or range of a line. Add all of them if the line has nothing else."""
    text, years = entry.text, range(found.today.year, found.today.year + FUTURE_YEARS + 1)
    ranges, others = [[written[0]]], [text[: written[0].start]]
    for earlier, later in zip(written, written[1:], strict=False):  # noqa: RUF007
        between = text[earlier.end : later.start]
        if len(ranges[-1]) == 1 and _RANGE.fullmatch(between):
            ranges[-1].append(later)
        else:
            ranges.append([later])
            others.append(between)
    others.append(text[written[-1].end :])
    before, after = others[0][-20:], others[1][:20]
    if _START_OF_RANGE.search(before) or _END_OF_RANGE.match(after) or _starts_range(before):
        raise ValueError("write a range with two whole dates, as in 2027-12-27 to 2027-12-31")
    if len(ranges) > 1 and re.search(r"\w", "".join(others)):
        if not re.search(r"[\w(]", others[1]):
            raise ValueError("these dates may be single days or a range. Write one per line, or put “to” between them")
        found.left_out["Only the first date of these lines was read"].append(entry.place)
        ranges = ranges[:1]
    for ends in ranges:
        firsts, lasts = ends[0].days(order, years), ends[-1].days(order, years)
        if len(firsts) != len(lasts):
            raise ValueError("both ends of a range need a year, or both need *")
        for first, last in zip(firsts, lasts, strict=True):
            found.add(entry.place, first, last - timedelta(days=entry.ends_before and first < last))


def _starts_range(before: str) -> bool:
    """Return whether the text before a date is the start of a range without a year, such as `24.12. - `."""
    return written_dates.resembles_date(before) and re.search(f"{_JOINT}$", before) is not None


def _entries(lines: Sequence[str], found: FoundDays) -> Iterator[_Entry]:
    header = _find_header(lines)
    if header is None:
        yield from (_Entry(number, _COMMENT.sub("", line).strip()) for number, line in enumerate(lines, 1))
        return
    position, delimiter, names = header
    for number, line in enumerate(lines[:position], 1):
        if written_dates.find(_COMMENT.sub("", line)):
            found.left_out["Dates above the header of the table were left out"].append(_Entry(number, line).place)
    yield from _table_entries(names, list(_rows(lines, position + 1, delimiter)), found)


def _find_header(lines: Sequence[str]) -> tuple[int, str, list[str]] | None:
    """Return the position, delimiter and names of the line that names a column with dates."""
    header = None
    for position, line in enumerate(lines):
        # a label such as "Christmas Day" looks like a heading
        if written_dates.find(line) or written_dates.resembles_date(line) or _SERIAL.search(line):
            if header:
                break
            continue
        for delimiter in "\t;,|":
            cells = [cell.strip(' "#') for cell in line.split(delimiter)]
            names = [
                re.sub(r"[ _-]+", " ", re.sub(r"\(.{0,30}\)|[:*]", "", cell[:80])).strip().lower() for cell in cells
            ]
            if len(names) > 1 and any(map(_HEADING.fullmatch, names)):
                header = position, delimiter, names
                break
    return header


def _rows(lines: Sequence[str], first: int, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    reader = csv.reader((f"{line}\n" for line in lines[first:]), delimiter=delimiter, skipinitialspace=True)
    number = first + 1
    try:
        for row in reader:
            cells = [cell.strip() for cell in row]
            if any(written_dates.find(line.split(delimiter)[0]) for cell in cells for line in cell.split("\n")[1:]):
                raise errors.Invalid(f"Line {number} has a quotation mark that includes further rows. Remove it.")
            if any(cells) and not cells[0].startswith("#"):
                yield number, cells
            number = first + reader.line_num + 1
    except csv.Error as exc:
        raise errors.Invalid(f"Line {number} is no valid CSV: {exc}.") from exc


def _table_entries(names: list[str], rows: Sequence[tuple[int, list[str]]], found: FoundDays) -> Iterator[_Entry]:
    start, end = _choose_columns(names, [cells for _, cells in rows], found)
    for number, cells in rows:
        by_column = dict(enumerate(cells))
        text = _cell_text(by_column.get(start, ""))
        if len(cells) > len(names) and not written_dates.find(text):  # a date with a comma, but without quotes
            text = ", ".join(cells[start : start + len(cells) - len(names) + 1])
        dates, place = written_dates.find(text), _Entry(number, ", ".join(cells)).place
        has_none = not dates and not written_dates.resembles_date(text)
        is_misplaced = len(cells) >= len(names) and written_dates.find(" ".join(cells))
        if has_none and (is_misplaced or re.fullmatch(r"[\d ]{5,}", text)):
            raise errors.Invalid(f"{sentence(place)}: its column {quoted(names[start])} has no date.")
        if has_none or (dates and _is_remark(text[: dates[0].start])):
            found.left_out[_NO_DATE].append(place)
            continue
        if end is None or not by_column.get(end):
            yield _Entry(number, text)
            continue
        last = _cell_text(by_column[end])
        if not written_dates.find(last):
            raise errors.Invalid(f"{sentence(_Entry(number, last).place)}: the end is no date such as 2027-12-31.")
        end_time = by_column.get(names.index("end time"), "") if "end time" in names else ""
        yield _Entry(number, f"{text} to {last}", ends_before=_MIDNIGHT.fullmatch(end_time) is not None)


def _is_remark(before_date: str) -> bool:
    """Return whether the words before a date are more than its weekday, as in `Exported on` below a table."""
    words = re.findall(r"\w+", before_date)
    return len(words) > 1 or any(word.lower().endswith("ed") and word.lower() != "wed" for word in words)


def _choose_columns(names: list[str], rows: Sequence[list[str]], found: FoundDays) -> tuple[int, int | None]:
    """Return the column with the days, and that with the ends of ranges if there is one."""
    dated = []
    for column, name in enumerate(names):
        cells = [row[column] for row in rows if column < len(row) and row[column]]
        texts = map(_cell_text, cells) if _HEADING.fullmatch(name) or re.fullmatch(_END, name) else cells
        count = sum(bool(written_dates.find(text)) or written_dates.resembles_date(text) for text in texts)
        if count and 2 * count >= len(cells):
            dated.append(column)
    end = next((column for column in dated if re.fullmatch(_END, names[column])), None)
    others = [column for column in dated if column != end]
    named = [column for column in others if re.fullmatch(f"{_START}|{_DAY}", names[column])]
    named = named or [column for column in others if _HEADING.fullmatch(names[column])] or others
    if len(named) > 1:
        listed = " and ".join(quoted(names[column]) for column in named[:2])
        raise errors.Invalid(f"The columns {listed} both have dates. Name the right one “date”, and rename the other.")
    if not named:
        return next(column for column, name in enumerate(names) if _HEADING.fullmatch(name)), None
    for column in others:
        if column != named[0] and any(written_dates.find(" ".join(row[column : column + 1])) for row in rows):
            found.left_out["Further columns with dates were left out"].append(quoted(names[column]))
    return named[0], end


def _cell_text(cell: str) -> str:
    """Return a cell, or the date that a spreadsheet has saved in it as a number."""
    if _SERIAL.fullmatch(cell):
        return (_SERIAL_ZERO + timedelta(days=int(float(cell)))).isoformat()
    return cell
