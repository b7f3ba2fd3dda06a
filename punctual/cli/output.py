"""Format responses as tables and lists of fields."""

import json
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from punctual.cli.errors import clean
from punctual.types import Json

Column = str | Callable[[Json], Any]
"""The name of a field, or a function that returns the value of a column."""


def table(items: Iterable[Json], columns: Mapping[str, Column]) -> str:
    """Format items as a table with headings."""
    rows = [[name.upper() for name in columns]]
    rows += [[cell(value_of(column, item)) for column in columns.values()] for item in items]
    return "\n".join(aligned(rows))


def value_of(column: Column, item: Json) -> Any:
    """Return the value of a column, or None if the server is of a version without this field."""
    if isinstance(column, str):
        return item.get(column)
    try:
        return column(item)
    except (KeyError, TypeError):
        return None


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Align cells in columns."""
    widths = [max(map(width, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(_padded(text, size) for text, size in zip(row, widths, strict=True)).rstrip() for row in rows]


def fields(item: Any) -> str:
    """Format each field of a JSON object as a line, with dots for inner fields. Multi-line texts follow at the end."""
    values = dict(flat(item, ""))
    long_texts: dict[str, list[str]] = {}
    for name, value in values.items():
        if isinstance(value, str) and "\n" in value.strip():
            long_texts.setdefault(value, []).append(name)  # the last attempt has the same error as its run
    names_below = {name for names in long_texts.values() for name in names}
    rows = [[name, cell(value)] for name, value in values.items() if name not in names_below]
    parts = ["\n".join(aligned(rows))] if rows else []
    parts += [f"{', '.join(names)}:\n{clean_lines(text)}" for text, names in long_texts.items()]
    return "\n\n".join(parts) or "nothing"


def clean_lines(text: str) -> str:
    """Keep the lines of a text, but remove control characters that a terminal would interpret."""
    return "\n".join(clean(line.expandtabs()) for line in text.rstrip().replace("\r\n", "\n").split("\n"))


def flat(value: Any, path: str) -> Iterable[tuple[str, Any]]:
    if isinstance(value, list) and value and all(isinstance(inner, Mapping) for inner in value):
        value = {str(number): inner for number, inner in enumerate(value, 1)}
    if isinstance(value, Mapping) and (value or not path):
        for name, inner in value.items():
            yield from flat(inner, f"{path}.{clean(str(name))}".lstrip("."))
    else:
        yield path, value


def cell(value: Any) -> str:
    """Format a value briefly. A missing one becomes a dash."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, str | int | float):
        return clean(str(value))
    if isinstance(value, list) and all(isinstance(inner, str | int) for inner in value):
        return clean(", ".join(map(str, value))) or "-"
    return clean(json.dumps(value, ensure_ascii=False))


def schedule(value: Json) -> str:
    """Format a schedule as in the options of `tasks create`."""
    match value:
        case {"type": "cron", "expression": str(expression)}:
            return f"{'; '.join([expression, *value.get('also', ())])} {value.get('timezone', 'UTC')}{_calendar(value)}"
        case {"type": "interval", "every": every}:
            return f"every {every} s{' from the end' if value.get('from_end') else ''}"
        case {"type": "after", "task": task, "on": on}:
            return f"after {task} {on}"
        case {"type": "once", "at": at}:
            return f"once {at}"
        case {"type": "rrule", "rule": rule}:
            return f"{rule} {value.get('timezone', 'UTC')}{_calendar(value)}"
    return str(value.get("type"))


def _calendar(schedule_: Json) -> str:
    if schedule_.get("working_day"):
        return f", calendar {schedule_['calendar']} (working day {schedule_['working_day']})"
    return f", calendar {schedule_['calendar']} ({schedule_['on_closed']})" if schedule_.get("calendar") else ""


def width(text: str) -> int:
    """Return the number of terminal columns that a text occupies."""
    wide_characters = sum(unicodedata.east_asian_width(ch) in {"W", "F"} for ch in text)
    return len(text) + wide_characters - sum(map(bool, map(unicodedata.combining, text)))


def _padded(text: str, size: int) -> str:
    return text + " " * (size - width(text))
