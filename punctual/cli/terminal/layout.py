"""Fit tables and lists of fields into the width of the terminal. Only a terminal imports this module."""

import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import wcwidth

from punctual.cli import output
from punctual.cli.terminal import cells
from punctual.cli.terminal.cells import Cell, Column
from punctual.types import Json

GAP = "  "
COMFORTABLE_WIDTH = 24
"""A table leaves out optional columns before it makes a text narrower than this."""

SHELL_LINE = re.compile(r"`[^`]* && [^`]*`")
"""Commands that a message offers for pasting. A line break would make a shell execute half of one."""

MIN_WIDTH = 8
ID_FIELDS = ("id", "run_id", "task_id", "subject_id")


@dataclass
class _Filled:
    """A column with its cells and its current width."""

    heading: str
    column: Column
    cells: list[Cell]
    width: int = 0

    def measure(self) -> None:
        self.width = max(len(self.heading), *(_width(cell.text) for cell in self.cells))

    def needs(self, limit: int) -> int:
        """Return its width if texts are limited to `limit`."""
        return self.width if self.column.overflow == "keep" else min(self.width, max(limit, len(self.heading)))


def table(items: Sequence[Json], columns: cells.Columns, width: int) -> list[str]:
    """Return the lines of a table. Columns without any value are left out."""
    filled = [_fill(heading.upper(), column, items) for heading, column in columns.items()]
    filled = _fit([each for each in filled if any(cell.text != "-" for cell in each.cells)] or filled, width)
    lines = _row(filled, [Cell(each.heading, "dim") for each in filled])
    for row in zip(*(each.cells for each in filled), strict=True):
        lines += _row(filled, row)
    return lines


def _fill(heading: str, given: output.Column | Column, items: Sequence[Json]) -> _Filled:
    column = given if isinstance(given, Column) else Column(given)
    field = column.value if isinstance(column.value, str) else ""
    values = [output.value_of(column.value, item) for item in items]
    if field in ID_FIELDS:
        found = [Cell(id_, "cyan") for id_ in cells.short_ids([str(value or "") for value in values])]
    else:
        found = [value if isinstance(value, Cell) else cells.of_field(field, value) for value in values]
    if field in ID_FIELDS or any(cells.is_time(field, value) for value in values):
        column = Column(column.value, "keep", column.is_optional)
    filled = _Filled(heading, column, found)
    filled.measure()
    return filled


def _fit(columns: list[_Filled], width: int) -> list[_Filled]:
    """Save room step by step: brief cells, no optional columns, narrower texts, and at last fewer columns."""

    def fits(limit: int) -> bool:
        return sum(each.needs(limit) + len(GAP) for each in columns) - len(GAP) <= width

    if not fits(COMFORTABLE_WIDTH):
        for each in columns:
            each.cells = [Cell(cell.brief or cell.value, cell.style) for cell in each.cells]
            each.measure()
    for optional in [each for each in reversed(columns) if each.column.is_optional]:
        if not fits(COMFORTABLE_WIDTH):
            columns.remove(optional)
    while len(columns) > 1 and not fits(MIN_WIDTH):
        columns.pop()
    limit = next((limit for limit in range(width, MIN_WIDTH, -1) if fits(limit)), MIN_WIDTH)
    for each in columns:
        each.width = each.needs(limit)
    return columns


def _row(columns: Sequence[_Filled], row: Sequence[Cell]) -> list[str]:
    texts = [_lines(cell.text, each) for each, cell in zip(columns, row, strict=True)]
    lines = []
    for parts in itertools.zip_longest(*texts, fillvalue=""):
        padded = [
            cells.styled(text, "dim" if text == "-" else cell.style) + " " * (each.width - _width(text))
            for text, cell, each in zip(parts, row, columns, strict=True)
        ]
        lines.append(GAP.join(padded).rstrip())
    return lines


def _lines(text: str, filled: _Filled) -> list[str]:
    if _width(text) <= filled.width:
        return [text]
    if filled.column.overflow == "wrap":
        return wrap(text, filled.width)
    graphemes = list(wcwidth.iter_graphemes(text))
    end_width = filled.width // 3 if filled.column.overflow == "cut middle" else 0
    end = "".join(reversed(_take(reversed(graphemes), end_width)))
    start = "".join(_take(graphemes, filled.width - _width(end) - 1))
    return [f"{start}…{end}"]


def _take(graphemes: Iterable[str], width: int) -> list[str]:
    taken = []
    for grapheme in graphemes:
        width -= _width(grapheme)
        if width < 0:
            break
        taken.append(grapheme)
    return taken


def fields(values: Mapping[str, Any], width: int) -> list[str]:
    """Return a line for each field that has a value. Long values wrap, and nothing is cut."""
    found = {output.cell(name): each if isinstance(each, Cell) else Cell(each) for name, each in values.items()}
    found = {name: cell for name, cell in found.items() if cell.value not in (None, "", [], {})}
    name_width = min(max(map(_width, found), default=0), width // 2)
    lines = []
    for name, cell in found.items():
        wrapped = wrap(cell.text, max(width - name_width - len(GAP), MIN_WIDTH))
        for label, text in itertools.zip_longest(wrap(name, name_width), wrapped, fillvalue=""):
            padding = " " * (name_width - _width(label))
            lines.append(f"{cells.styled(label, 'dim')}{padding}{GAP}{cells.styled(text, cell.style)}".rstrip())
    return lines


def wrap(text: str, width: int) -> list[str]:
    """Break a text into lines. Styles take no room."""
    if _width(text) <= width or SHELL_LINE.search(text):
        return [text]
    return list(wcwidth.wrap(text, max(width, 2)))


def _width(text: str) -> int:
    return len(text) if text.isascii() and text.isprintable() else int(wcwidth.width(text))
