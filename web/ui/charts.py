"""Data for the SVG charts: bars and lines in units of the view box."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo

from app.schedules import timezones
from web.ui import filters

WIDTH = 600
HEIGHT = 120
MARGIN = 15
"""Width at the right end of the axis that is too narrow for a time label."""

GAP_SHARE = 0.3
"""Share of a column that stays empty between two bars."""

FAILED_HEIGHT = 30
"""Height of the lane for failed runs, below the one for all runs."""


@dataclass(frozen=True, kw_only=True)
class Bar:
    """A coloured part of a column."""

    x: float
    y: float
    width: float
    height: float
    kind: str
    """The CSS class, which sets the colour."""


@dataclass(frozen=True, kw_only=True)
class Column:
    """The bars of one minute, run or group of minutes. `text` is shown for tooltips and screen readers."""

    x: float
    width: float
    bars: list[Bar]
    text: str
    link: str = ""


@dataclass(frozen=True, kw_only=True)
class Line:
    """A horizontal grid line."""

    y: float
    label: str
    kind: str = ""
    """The CSS class, if the line needs one."""


@dataclass(frozen=True, kw_only=True)
class Mark:
    """A time label on the horizontal axis."""

    x: float
    label: str


@dataclass(frozen=True, kw_only=True)
class Chart:
    columns: list[Column]
    lines: list[Line]
    marks: list[Mark] = field(default_factory=list)
    width: int = WIDTH
    height: int = HEIGHT


def volumes(periods: Sequence[Any], zone: ZoneInfo, link: Callable[[Any], str]) -> Chart:
    """Chart the number of runs, and below it the number of failed runs with a scale of its own."""
    max_runs, max_failed = (_round_up(max(getattr(period, name) for period in periods)) for name in ("runs", "failed"))
    columns = []
    for index, period in enumerate(periods):
        height, failed = period.runs / max_runs * HEIGHT, period.failed / max_failed * FAILED_HEIGHT
        bars = [_bar(index, len(periods), HEIGHT - height, height, "runs")] if period.runs else []
        bars += (
            [_bar(index, len(periods), HEIGHT + 2 * FAILED_HEIGHT - failed, failed, "failed")] if period.failed else []
        )
        start = timezones.to_local(period.start, zone)
        text = f"{start:%a %H:%M}, {filters.count(period.runs, 'run')}, {period.failed:,} failed"
        columns.append(_column(index, len(periods), bars, text, link(period)))
    labels = [
        (0, f"{max_runs:,}"),
        (HEIGHT, "0"),
        (HEIGHT + FAILED_HEIGHT, f"{max_failed:,}"),
        (HEIGHT + 2 * FAILED_HEIGHT, "0"),
    ]
    lines = [Line(y=y, label=label) for y, label in labels]
    return Chart(columns=columns, lines=lines, height=HEIGHT + 2 * FAILED_HEIGHT)


def history(runs: Sequence[Any], places: int, link: Callable[[Any], str]) -> Chart:
    """Chart the duration of each run in the colour of its state, oldest run first.

    The chart has room for `places` runs, so that the bars of a few runs are not wider than others.
    """
    durations = [run.duration or timedelta(0) for run in runs]
    longest = max([*durations, timedelta(milliseconds=1)])
    columns = []
    for index, (run, duration) in enumerate(zip(runs, durations, strict=True)):
        height = max(duration / longest, 0.1) * HEIGHT
        bar = _bar(index, places, HEIGHT - height, height, filters.css_class(run.state))
        columns.append(_column(index, places, [bar], f"{run.state}, {filters.duration(duration)}", link(run)))
    return Chart(columns=columns, lines=[])


@dataclass(frozen=True, kw_only=True)
class MinuteGroup:
    """Consecutive minutes that share one column."""

    start: datetime
    due: float
    """Runs due in all these minutes together."""
    late: float
    link: str


def due_runs(groups: Sequence[MinuteGroup]) -> Chart:
    """Chart the runs that are due, with the late ones on top."""
    top = _round_up(math.ceil(max(group.due for group in groups)))
    columns = []
    for index, group in enumerate(groups):
        height = max(2.0, group.due / top * HEIGHT)
        parts = [("due", group.due), ("late", min(group.late, group.due))]
        bars = [
            _bar(index, len(groups), HEIGHT - height, height * runs / group.due, kind) for kind, runs in parts if runs
        ]
        text = f"{group.start:%H:%M}: {filters.count(round(group.due), 'run')}, {group.late:,.0f} late"
        columns.append(_column(index, len(groups), bars, text, group.link))
    return Chart(columns=columns, lines=[Line(y=0, label=f"{top:,}"), Line(y=HEIGHT, label="0")], marks=_marks(groups))


def _marks(groups: Sequence[MinuteGroup]) -> list[Mark]:
    """Label every third hour."""
    step = WIDTH / max(1, len(groups))
    starts = [(index, each.start) for index, each in enumerate(groups)]
    return [
        Mark(x=round(index * step, 2), label=f"{start:%H:%M}")
        for (_, before), (index, start) in pairwise(starts)
        if start.hour % 3 == 0 and before.hour != start.hour and index * step < WIDTH - MARGIN
    ]


def _bar(index: int, count: int, y: float, height: float, kind: str) -> Bar:
    step = WIDTH / count
    x, width = (index + GAP_SHARE / 2) * step, (1 - GAP_SHARE) * step
    return Bar(x=round(x, 2), y=round(y, 2), width=round(width, 2), height=round(height, 2), kind=kind)


def _column(index: int, count: int, bars: list[Bar], text: str, link: str = "") -> Column:
    step = WIDTH / count
    return Column(x=round(index * step, 2), width=round(step, 2), bars=bars, text=text, link=link)


def _round_up(number: int) -> int:
    """Round up to a number with one digit other than 0."""
    size: int = 10 ** (len(str(number)) - 1)
    return max(1, math.ceil(number / size)) * size
