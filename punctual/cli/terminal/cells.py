"""The cells and columns of tables. Each text is cleaned here, so that only our own styles reach the terminal."""

import itertools
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

import click

from punctual.cli import output, times
from punctual.types import Json

SHORT_ID_LENGTH = 8

UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
TIME_FIELD = re.compile(r"(.*[._])?(at|since|until|slot|scheduled_for|planned_for)")

Style = Literal["", "bold", "dim", "green", "red", "yellow", "cyan"]

MARKS: dict[str, tuple[str, Style]] = {
    **dict.fromkeys(("succeeded", "healthy", "delivered"), ("✓", "green")),
    **dict.fromkeys(("failed", "failing", "lost", "cannot run"), ("✗", "red")),
    **dict.fromkeys(("late", "missed", "retrying"), ("!", "yellow")),
    **dict.fromkeys(("pending", "queued", "running", "sending"), ("*", "cyan")),
    **dict.fromkeys(("cancelled", "skipped", "finished", "completed"), ("-", "dim")),
    "paused": ("-", "yellow"),
}
"""The sign and the style of each state and health."""


@dataclass(frozen=True)
class Cell:
    """A value with its style. A narrow table shows `brief` instead, if there is one."""

    value: Any
    style: Style = ""
    brief: str | None = None

    @property
    def text(self) -> str:
        return output.cell(self.value)

    def __str__(self) -> str:
        return styled(self.text, self.style)


@dataclass(frozen=True)
class Column:
    """A column of a table on a terminal. If it lacks room, its texts wrap, are cut, or are kept whole."""

    value: str | Callable[[Json], Any]
    overflow: Literal["wrap", "cut", "cut middle", "keep"] = "wrap"
    is_optional: bool = False
    """Whether a narrow table leaves it out. The last optional column goes first."""


Columns = Mapping[str, output.Column | Column]


def styled(text: str, style: Style) -> str:
    """Add the escape sequences of a style to a clean text, unless the environment forbids them."""
    if not text or not style or os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb":
        return text
    if style == "bold":
        return click.style(text, bold=True)
    return click.style(text, dim=True) if style == "dim" else click.style(text, fg=style)


def of_field(name: str, value: Any) -> Cell:
    """Return the cell for a field of the API, according to its name."""
    if is_time(name, value):
        return time(value)
    if name in {"state", "kind", "outcome"} and isinstance(value, str):
        return Cell(value, mark(value)[1])
    return Cell(value)


def is_time(name: str, value: Any) -> bool:
    return bool(isinstance(value, str) and TIME_FIELD.fullmatch(name) and TIME.fullmatch(value))


def time(text: str) -> Cell:
    return Cell(f"{times.brief(text)} ({times.relative(text)})", brief=times.relative(text))


def mark(state: str) -> tuple[str, Style]:
    return MARKS.get(state, ("*", ""))


def status(state: str) -> Cell:
    """Return a state or health with its sign, which also works without colour."""
    sign, style = mark(state)
    return Cell(f"{sign} {state}", style)


def error(fields: Mapping[str, Any]) -> str:
    return f"{fields['type']}: {fields['message']}"


def short_id(id_: str) -> str:
    return id_[:SHORT_ID_LENGTH]


def short_ids(ids: list[str]) -> list[str]:
    """Shorten UUIDs so that they still differ, because IDs that apps choose may begin with their time."""
    ordered = sorted(set(ids))
    lengths = dict.fromkeys(ordered, SHORT_ID_LENGTH)
    for pair in itertools.pairwise(ordered):
        needed = len(os.path.commonprefix(pair)) + 1  # noqa: RUF071 - these are not paths
        lengths |= {id_: max(lengths[id_], needed) for id_ in pair}
    return [id_[: lengths[id_]] if UUID.fullmatch(id_) else id_ for id_ in ids]
