"""Finds the header of a table, and turns its rows into entries. A column that may change the days is refused."""

import csv
import re
from collections.abc import Iterator, Sequence
from datetime import date, timedelta
from typing import NamedTuple

from app import errors
from app.schedules.day_lists import labels, written_dates
from app.schedules.day_lists.entries import NO_DATE, Entry, split_comment
from app.schedules.day_lists.found_days import quoted

Row = dict[str, str]

_YES = {"1", "2", "true", "yes", "y", "ja", "wahr", "ein", "oui", "sí", "是"}
_NO = {"0", "false", "no", "n", "nein", "falsch", "aus", "non", "否"}

_SUBJECT = r"(?!moved|valid|changed|shifted)(\w+ ){0,2}"
_START = r"(start|begin|first)\w*( ?(date|day))?|(date )?from( date)?|von|du|desde|d[ée]but|beginnt am"
_END = r"(end\w*|last)( ?(date|day))?|(date )?(to|until|through|till)( date)?|bis|au|hasta|fin|endet am"
_DATE = rf"{_START}|{_END}|(.+ )?(dates|fecha|data|day|tag|jour)|.*(date|datum|日付|日期|月日)( of .+)?"
_LABEL = (
    r"name|title|subject|summary|reason|holiday|event|occasion|description|note|comment|remark|label|grund|feiertag"
)
_LABEL += r"|betreff|bezeichnung|nom|motif|名|備註"
_CLOSED, _OPEN = r"(is ?)?(holiday|closed|day ?off|off ?day)|是否放假", r"(is ?)?(open|(work|working|business) ?day)"
_SCOPE = r"^is ?(holi|closed|open|work)|state|region|province|jurisdiction|count(r|ie)|land|zone|site|location|status"
_BOOKKEEPING = r"created|updated|modified|changed|reminder|erinnerung|priva"
_ALL_DAY = r"all ?day.*|ganztägig.*"
_SERIAL = re.compile(r"[3-7]\d{4}")
_SERIAL_ZERO = date(1899, 12, 30)


class Header(NamedTuple):
    line: Entry
    delimiter: str
    names: list[str]


def find_header(lines: Sequence[str]) -> Header | None:
    """Return the last header line above the days. Prefer a header with a column of dates."""
    named = other = None
    for number, line in enumerate(lines, 1):
        text = split_comment(line)[0]
        if written_dates.resembles_date(text) or written_dates.find(text) or (named and _SERIAL.search(text)):
            if named or (other and other.delimiter in text):
                return named or other
            continue
        delimiter = max("\t;|,", key=line.count)
        cells = [re.sub(r"\(.{0,30}\)|[:*?#\"]", "", cell[:80]) for cell in line.split(delimiter)]
        header = Header(Entry(number, line), delimiter, [re.sub("[ _-]+", " ", cell).strip().lower() for cell in cells])
        if header.names[1:] and _column(header.names, _DATE):
            named = header
        elif re.search(r"\w\"?([;\t|]|,(?! ))\"?\w", text):
            other = header
    return named


def entries(lines: Sequence[str], header: Header) -> Iterator[Entry]:
    """Yield the rows. Leave out a row if a column marks it as a working day. Raise Invalid."""
    for number, line in enumerate(lines[: header.line.line - 1], 1):
        text = split_comment(line)[0]
        if written_dates.resembles_date(text) or written_dates.find(text):
            raise Entry(number, text).refusal("this date is above the header. Move it below, or put # before the line")
    rows = dict(_rows(lines, header))
    filled = [row for row in rows.values() if any(map(written_dates.find, row.values()))]
    start, end = _date_columns(header, filled)
    working: dict[str, set[str]] = {}
    for name in dict.fromkeys(name for row in filled for name in row if name not in {start, end}):
        values = {row.get(name, "").lower() for row in filled}
        if re.fullmatch(f"{_CLOSED}|{_OPEN}", name) and values & (_YES | _NO):
            working[name] = _YES if re.fullmatch(_OPEN, name) else _NO
        elif _may_change_days(name, values):
            raise header.line.refusal(
                f"the column {quoted(name)} may change which days count. Keep only the closed days, and remove it"
            )
    for number, row in rows.items():
        answers = {name: row.pop(name, "").lower() for name in working}
        entry = _entry(number, row, start, end)
        marks = {answer in working[name] for name, answer in answers.items()}
        if written_dates.find(entry.text) and (len(marks) > 1 or set(answers.values()) - _YES - _NO):
            raise entry.refusal(f"it is not clearly closed or open. Write yes or no under {quoted(min(working))}")
        if True not in marks:
            yield entry


def _column(names: Sequence[str] | Row, pattern: str) -> str:
    return next((name for name in names if re.fullmatch(pattern, name)), "")


def _rows(lines: Sequence[str], header: Header) -> Iterator[tuple[int, Row]]:
    below = (f"{line}\n" for line in lines[header.line.line :])
    reader = csv.reader(below, delimiter=header.delimiter, skipinitialspace=True)
    number = header.line.line + 1
    try:
        for cells in reader:
            if any(
                written_dates.find(line.split(header.delimiter)[0]) for cell in cells for line in cell.split("\n")[1:]
            ):
                raise errors.Invalid(f"Line {number} has a quotation mark that includes further rows. Remove it.")
            if lines[number - 1] != header.line.text and not "".join(cells[:1]).startswith("#"):
                yield number, _row(header.names, [cell.strip() for cell in cells])
            number = header.line.line + reader.line_num + 1
    except csv.Error as exc:
        raise errors.Invalid(f"Line {number} is no valid CSV: {exc}.") from exc


def _row(names: Sequence[str], cells: list[str]) -> Row:
    row: Row = {}
    for position, name in enumerate(names[: len(cells)]):
        # a date such as Friday, December 24, 2027 has commas, which people do not quote
        for count in range(1, min(len(cells) - len(names), 2) + 1):
            if _is_split_date(name, cells[position : position + count + 1]):
                cells[position : position + count + 1] = [", ".join(cells[position : position + count + 1])]
                break
        cell = re.sub(r"(?i)^(\d+)\.0*(e\+?0+)?$", r"\1", cells[position])  # some programs save 1 as 1.0
        if _SERIAL.fullmatch(cell) and re.fullmatch(_DATE, name):  # a spreadsheet has saved the date as a number
            cell = str(_SERIAL_ZERO + timedelta(days=int(cell)))
        row[name if name and name not in row else f"{name} {position + 1}".strip()] = cell
    return row | {"further notes": ", ".join(filter(None, cells[len(names) :]))}


def _is_split_date(name: str, cells: Sequence[str]) -> bool:
    dates = written_dates.find(", ".join(cells))
    if not dates or written_dates.find(", ".join(cells[:-1])):
        return False
    return dates[0].start == 0 or (name.endswith(("date", "datum")) and not labels.has_words(cells[0]))


def _date_columns(header: Header, rows: Sequence[Row]) -> tuple[str, str]:
    """Return the column with the days, and that with the ends of ranges if there is one."""
    dated = list(dict.fromkeys(name for row in rows for name, cell in row.items() if written_dates.find(cell)))
    dated = [name for name in dated if not re.search(f"{_BOOKKEEPING}|note|comment|remark|description", name)] or dated
    end = _column(dated, f"{_SUBJECT}({_END})") or _column(header.names, _END)
    starts = [name for name in dated if name != end]
    if starts[1:]:
        both = " and ".join(map(quoted, starts[:2]))
        raise header.line.refusal(f"the columns {both} both have dates. Remove one, or name them “start” and “end”")
    return (starts[0], end) if starts else (end or _column(header.names, _DATE), "")


def _may_change_days(name: str, values: set[str]) -> bool:
    """Return whether a column has the lengths of ranges, or may select some of the rows."""
    is_index = name == "1" and values == set(map(str, range(len(values))))  # the first column of pandas has no name
    if re.search(f"{_BOOKKEEPING}|{_ALL_DAY}", name) or values == {""} or is_index:
        return False
    if re.search(r"\b(days|duration|length|tage|dauer)\b", name):
        return any(labels.has_words(value) or re.search(r"\d", value) for value in values - {"1"})
    marks = {value for value in values if value in _YES | _NO or re.fullmatch("[a-z✓✔-]?", value)}
    if re.search(_LABEL, name) and not re.fullmatch(_CLOSED, name):  # a name may be one letter
        marks &= _YES | _NO
    is_flag = marks == values and not values <= {"1", "2"} and not values <= {"", "-"}
    return len(values) > 1 and (is_flag or bool(values & _NO - {"0"}) or re.search(_SCOPE, name) is not None)


def _entry(number: int, row: Row, start: str, end: str) -> Entry:
    text, last = row.pop(start, ""), row.pop(end, "")
    names = [cell for name, cell in row.items() if cell and re.search(_LABEL, name) and cell.lower() not in _YES]
    label, comment = split_comment(", ".join(names))
    if not written_dates.find(text):
        cells = [cell for cell in (text, last, *row.values()) if any(map(str.isalnum, cell))]
        title = Entry(number, ", ".join(cells))
        if cells[1:] or written_dates.find(title.text):
            raise title.refusal(NO_DATE)
        return title
    if last and not written_dates.find(last):
        raise Entry(number, last).refusal("the end is no date such as 2027-12-31")
    for cell in row.values():
        if cell not in names and cell.lower() not in _NO and labels.WORKING_DAY.search(cell):
            raise Entry(number, text, cell).refusal("this may be a working day. Remove the line, or that word")
    start_time = row.get(_column(row, "start ?time|beginnt um|time"), "")
    end_time = row.get(_column(row, "end ?time|endet um"), "")
    if row.get(_column(row, _ALL_DAY), "").lower() not in _YES:
        text, last = f"{text} {start_time}".strip(), f"{last or text} {end_time}" if end_time else last
    ends_before = bool(re.fullmatch(r"0?0:00(:00)?|12:00(:00)? ?am", end_time.lower()))
    return Entry(number, f"{text} to {last}" if last else text, label, comment, ends_before)
