"""Finds the header of a table, and turns its rows into entries."""

import csv
import functools
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from app import errors
from app.schedules.day_lists import columns, labels, written_dates
from app.schedules.day_lists.entries import NO_DATE, Entry, split_comment
from app.schedules.day_lists.found_days import FoundDays, quoted, sentence

_MIDNIGHT = re.compile(r"0?0:00(:00)?|12:00(:00)? ?AM", re.IGNORECASE)
_DELIMITER = re.compile(r"[\t;,|]")


class Header(NamedTuple):
    position: int
    delimiter: str
    names: list[str]


def find_header(lines: Sequence[str]) -> Header | None:
    """Return the line that names a column with dates."""
    header = None
    for position, line in enumerate(lines):
        if not header and not _DELIMITER.search(line):
            continue
        # a label such as "Christmas Day" looks like a heading
        if written_dates.resembles_date(line) or written_dates.find(line) or columns.SERIAL.search(line):
            if header:
                break
            continue
        for delimiter in "\t;,|":
            cells = [cell.strip(' "#') for cell in line.split(delimiter)]
            names = [
                re.sub(r"[ _-]+", " ", re.sub(r"\(.{0,30}\)|[:*]", "", cell[:80])).strip().lower() for cell in cells
            ]
            if len(names) > 1 and columns.is_header(names):
                header = Header(position, delimiter, names)
                break
    return header


def starts_with_ranges(lines: Sequence[str]) -> bool:
    """Return whether the first line names the columns of a start and an end."""
    header = find_header([lines[0][:1000]])
    return header is not None and columns.has_pair(header.names)


def entries(lines: Sequence[str], header: Header, found: FoundDays) -> Iterator[Entry]:
    """Yield the rows that have days. Raise Invalid."""
    for number, line in enumerate(lines[: header.position], 1):
        if not labels.is_title(split_comment(line)[0]):
            found.warn("Dates and numbers above the header of the table were left out", Entry(number, line))
    find = functools.cache(written_dates.find)
    rows = {}
    for number, cells in _rows(lines, header.position + 1, header.delimiter):
        rows[number] = _join_dates(cells, len(header.names), find)
    chosen = columns.choose(header.names, list(rows.values()), find, found)
    for number, cells in rows.items():
        row = Entry(number, ", ".join(cells))
        if not _has_day(row, cells, header.names, chosen.start, find):
            found.warn(NO_DATE, row)
        elif not chosen.flags or not _is_working_day(row, cells, chosen, found):
            yield _entry(number, cells, len(header.names), chosen, find)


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


def _join_dates(cells: list[str], width: int, find: columns.Finder) -> list[str]:
    """Join the halves of dates that have a comma but no quotes, such as `December 24, 2027`."""
    if len(cells) <= width:
        return cells
    joined, surplus = cells[:1], len(cells) - width
    for cell in cells[1:]:
        both = f"{joined[-1]}, {cell}"
        if surplus and any(written.start < len(joined[-1]) < written.end for written in find(both)):
            joined[-1] = both
            surplus -= 1
        else:
            joined.append(cell)
    return joined


def _cell(cells: Sequence[str], column: int | None) -> str:
    return cells[column] if column is not None and column < len(cells) else ""


def _date_text(cells: Sequence[str], width: int, column: int, find: columns.Finder) -> str:
    text = columns.cell_text(_cell(cells, column))
    if len(cells) > width and not find(text):  # a comma without quotes has shifted the date
        return ", ".join(cells[column : column + len(cells) - width + 1])
    return text


def _has_day(row: Entry, cells: Sequence[str], names: Sequence[str], column: int, find: columns.Finder) -> bool:
    """Return whether a row is meant as a day, unlike a footnote. Raise Invalid."""
    text = _date_text(cells, len(names), column, find)
    if dates := find(text):
        return dates[0].start == 0 or not _is_remark(text[: dates[0].start])
    if written_dates.resembles_date(text):
        return True
    is_misplaced = len(cells) >= len(names) and find(" ".join(cells))
    if is_misplaced or re.fullmatch(r"[\d ]{5,}", text):
        raise errors.Invalid(f"{sentence(str(row))}: its column {quoted(names[column])} has no date.")
    return False


def _is_working_day(row: Entry, cells: Sequence[str], chosen: columns.Columns, found: FoundDays) -> bool:
    marks = [_cell(cells, column).lower() in values for column, values in chosen.flags.items()]
    if all(marks):
        found.warn("Rows that a column marks as working days were left out", row)
    elif any(marks) or not all(_cell(cells, column) for column in chosen.flags):
        found.warn("These rows were read, but are not clearly marked as closed", row)
    return all(marks)


def _entry(number: int, cells: Sequence[str], width: int, chosen: columns.Columns, find: columns.Finder) -> Entry:
    text = _date_text(cells, width, chosen.start, find)
    last = columns.cell_text(_cell(cells, chosen.end))
    if last and not find(last):
        raise errors.Invalid(f"{sentence(str(Entry(number, last)))}: the end is no date such as 2027-12-31.")
    notes = [_cell(cells, column) for column in chosen.labels] + list(cells[width:])
    label, comment = split_comment(", ".join(note for note in notes if note and note not in text.split(", ")))
    start_time, end_time = _cell(cells, chosen.start_time), _cell(cells, chosen.end_time)
    if (start_time or end_time) and _cell(cells, chosen.all_day).lower() not in columns.YES:
        if end_time and not last and len(find(text)) == 1:
            last = text
        text, last = _with_time(text, start_time, find), _with_time(last, end_time, find)
    dates = find(text)
    if last:
        shift = len(f"{text} to ")
        dates = dates + [each._replace(start=each.start + shift, end=each.end + shift) for each in find(last)]
        text = f"{text} to {last}"
    ends_before = bool(last and _MIDNIGHT.fullmatch(end_time))
    return Entry(number, text, dates, label=label, comment=comment, ends_before=ends_before)


def _with_time(text: str, time: str, find: columns.Finder) -> str:
    dates = find(text)
    return f"{text} {time}" if time and dates and dates[-1].time is None else text


def _is_remark(before_date: str) -> bool:
    """Return whether the words before a date are more than its weekday, as in `Exported on` below a table."""
    words = re.findall(r"\w+", before_date)
    return len(words) > 1 or any(word.lower().endswith("ed") and word.lower() != "wed" for word in words)
