"""Decides the meaning of each column of a table, and warns of the columns that it does not understand."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import date, timedelta

from app import errors
from app.schedules.day_lists import labels, written_dates
from app.schedules.day_lists.found_days import FoundDays, quoted

Finder = Callable[[str], list[written_dates.Written]]

SERIAL = re.compile(r"[3-7]\d{4}(\.0+)?")
YES = frozenset({"1", "2", "true", "yes", "y", "ja", "wahr", "ein", "是"})
NO = frozenset({"0", "false", "no", "n", "nein", "falsch", "aus", "否"})

_SERIAL_ZERO = date(1899, 12, 30)
_START = r"(start|begin|first)\w*( ?(date|day))?|(date )?from( date)?|von|du|desde"
_END = r"(end\w*|last)( ?(date|day))?|(date )?(to|until|through)( date)?|bis|au|hasta"
_DAY = r"dates?|datum|fecha|data|day|tag|jour|日付|(西元)?日期"
_HEADING = re.compile(rf"{_START}|(.{{1,30}} )?({_DAY})( of .{{1,30}})?|.{{0,30}}(date|datum|月日)")
_SUBJECT = r"(?!moved|valid|changed|shifted)(\w+ ){0,2}"
_PAIRED_START = re.compile(rf"{_SUBJECT}({_START}|d[ée]but|beginnt am)")
_PAIRED_END = re.compile(rf"{_SUBJECT}({_END}|till|fin|endet am)")
_LABEL = re.compile(
    r"name|title|subject|summary|reason|holiday|event|occasion|description|note|comment|remark|label"
    r"|grund|feiertag|betreff|bezeichnung|nom|motif|名|備註"
)
_QUALIFIER = re.compile(r"state|region|province|jurisdiction|country|land|zone|site|location|type|kind|categ|status")
_CLOSED_FLAG = re.compile(r"(is ?)?(holiday|closed|day ?off|off ?day)\??|是否放假")
_OPEN_FLAG = re.compile(r"(is ?)?(open|(work|working|business) ?day)\??")
_NUMBERING = re.compile(r"|(\w+ )?id|((s|sr|sl|serial)[./]? ?)?(n|no|nr|number)\.?|(lfd\.? ?)?nr\.?|s[rl]\.?|index")
_DURATION = re.compile(r"days|duration|length|tage|dauer")
_TIME = re.compile(r"\d{1,2}:\d\d(:\d\d)?( ?[ap]m)?")
_MAX_EXAMPLES = 3
_MAX_COLUMNS = 50


@dataclass(kw_only=True)
class Columns:
    """The positions of the columns that are read."""

    start: int
    end: int | None = None
    start_time: int | None = None
    end_time: int | None = None
    all_day: int | None = None
    labels: list[int] = field(default_factory=list)
    flags: dict[int, frozenset[str]] = field(default_factory=dict)
    """The values that mark a working day, by their column."""


def is_header(names: Sequence[str]) -> bool:
    return any(map(_HEADING.fullmatch, names)) or has_pair(names)


def has_pair(names: Sequence[str]) -> bool:
    return _pair(names, range(len(names))) is not None


def cell_text(cell: str) -> str:
    """Return a cell, or the date that a spreadsheet has saved in it as a number."""
    if SERIAL.fullmatch(cell):
        return (_SERIAL_ZERO + timedelta(days=int(float(cell)))).isoformat()
    return cell


def choose(names: Sequence[str], rows: Sequence[list[str]], find: Finder, found: FoundDays) -> Columns:
    """Return the columns to read. Raise Invalid."""
    values: list[list[str]] = [[] for _ in names]
    for row in rows:
        for cells, cell in zip(values, row, strict=False):
            if cell:
                cells.append(cell)
    dated = [column for column, name in enumerate(names) if _has_dates(name, values[column], find)]
    columns = _date_columns(names, dated)
    unread = []
    for column, cells in enumerate(values):
        if column in {columns.start, columns.end} or not cells:
            continue
        if column in dated and any(map(find, cells)):
            found.warn("Further columns with dates were left out", quoted(names[column]))
        elif not _assign(columns, column, names[column], cells):
            if len(cells) >= len(values[columns.start]) and _is_constant(names[column], cells):
                continue
            examples = list(dict.fromkeys(cells))
            shown = ", ".join(map(quoted, examples[:_MAX_EXAMPLES])) + (", …" if examples[_MAX_EXAMPLES:] else "")
            unread.append(f"{quoted(names[column])} ({shown})")
    _drop_uniform_flags(columns, names, values, found)
    if unread:
        found.warn("These columns were not read, so rows count whatever their value", ", ".join(unread[:_MAX_COLUMNS]))
    return columns


def _drop_uniform_flags(columns: Columns, names: Sequence[str], values: Sequence[list[str]], found: FoundDays) -> None:
    for column, marks in list(columns.flags.items()):
        if len(values[column]) == len(values[columns.start]) and marks.issuperset(map(str.lower, values[column])):
            del columns.flags[column]  # such a list may be meant for the open days of a calendar
            found.warn("A column marks all rows as working days, but they were read", quoted(names[column]))


def _has_dates(name: str, cells: Sequence[str], find: Finder) -> bool:
    sample = cells[:: len(cells) // 200 + 1]
    if _HEADING.fullmatch(name) or _PAIRED_START.fullmatch(name) or _PAIRED_END.fullmatch(name):
        sample = [cell_text(cell) for cell in sample]
    count = sum(bool(find(text)) or written_dates.resembles_date(text) for text in sample)
    return count > 0 and 2 * count >= len(sample)


def _pair(names: Sequence[str], among: Sequence[int]) -> Columns | None:
    """Return columns such as `Closed from` and `Closed until`, whose names mean a range only together."""
    starts = [column for column in among if _PAIRED_START.fullmatch(names[column])]
    ends = [column for column in among if _PAIRED_END.fullmatch(names[column])]
    if len(starts) == len(ends) == 1 and starts != ends:
        return Columns(start=starts[0], end=ends[0])
    return None


def _date_columns(names: Sequence[str], dated: Sequence[int]) -> Columns:
    """Return the column with the days, and that with the ends of ranges if there is one."""
    headed = [column for column in dated if _HEADING.fullmatch(names[column])]
    if (pair := _pair(names, dated)) and {pair.start, pair.end}.issuperset(headed):
        return pair
    end = next((column for column in dated if re.fullmatch(_END, names[column])), None)
    others = [column for column in dated if column != end]
    named = [column for column in others if re.fullmatch(f"{_START}|{_DAY}", names[column])]
    named = named or [column for column in others if column in headed] or others
    if len(named) > 1:
        listed = " and ".join(quoted(names[column]) for column in named[:2])
        raise errors.Invalid(f"The columns {listed} both have dates. Name the right one “date”, and rename the other.")
    if not named:
        return Columns(start=next((column for column, name in enumerate(names) if _HEADING.fullmatch(name)), 0))
    return Columns(start=named[0], end=end)


def _assign(columns: Columns, column: int, name: str, cells: Sequence[str]) -> bool:
    """Record the meaning of a column without dates. Return whether it has one."""
    values = {cell.lower() for cell in cells}
    is_flag = values <= YES | NO
    if re.fullmatch("start ?time|beginnt um", name) and all(map(_TIME.fullmatch, values)):
        columns.start_time = column
    elif re.fullmatch("end ?time|endet um", name) and any(map(_TIME.fullmatch, values)):
        columns.end_time = column
    elif is_flag and re.match("all ?day|ganztägig", name):
        columns.all_day = column
    elif is_flag and _CLOSED_FLAG.fullmatch(name):
        columns.flags[column] = NO
    elif is_flag and _OPEN_FLAG.fullmatch(name):
        columns.flags[column] = YES
    elif _is_label(name, values):
        columns.labels.append(column)
    else:
        return _is_redundant(name, values)
    return True


def _is_label(name: str, values: set[str]) -> bool:
    if not _LABEL.search(name) or _QUALIFIER.search(name) or re.match("is ?holiday", name):
        return False
    return not values & NO and any(value[1:] for value in values - YES)


def _is_constant(name: str, cells: Sequence[str]) -> bool:
    """Return whether a column has one value, which neither makes ranges of the days nor marks them as working days."""
    value = cells[0].lower()
    if any(cell.lower() != value for cell in cells):
        return False
    if _DURATION.search(name):
        return value == "1"
    return value in NO or labels.doubt(value) is None


def _is_redundant(name: str, values: set[str]) -> bool:
    """Return whether a column only numbers the rows, or repeats the year or weekday of their dates."""
    numbers = [value.removesuffix(".0").removesuffix(".") for value in values]
    if all(map(str.isdigit, numbers)):
        return bool(_NUMBERING.fullmatch(name)) or all(map(labels.is_title, numbers))
    if _QUALIFIER.search(name):  # SA and MO are also states
        return False
    return name == "星期" or all(value.rstrip(".").isalpha() and not labels.has_words(value) for value in values)
