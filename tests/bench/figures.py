"""Measured figures and their table."""

import json
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

PUNCTUAL, STOCK = "punctual", "stock"
APSCHEDULER = "APScheduler"
PG_BOSS = "pg-boss"
PREVIOUS = "the previous release"

CONNECTIONS = "connections"
"""The only unit of the peers' figures that is no time."""

CPU_SECONDS = "CPU s"


@dataclass(frozen=True, kw_only=True)
class Figure:
    """One value of one round. `system` is Punctual, or another program with the same work."""

    name: str
    value: float
    unit: str
    system: str = PUNCTUAL


@dataclass(kw_only=True)
class Row:
    """All rounds of one figure."""

    name: str
    unit: str
    system: str
    values: list[float] = field(default_factory=list)

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    @property
    def is_rate(self) -> bool:
        return self.unit.endswith("/s")

    @property
    def worst(self) -> float:
        return min(self.values) if self.is_rate else max(self.values)

    @property
    def best(self) -> float:
        return max(self.values) if self.is_rate else min(self.values)


def cpu_name(work: str, kind: str) -> str:
    return f"{work}: CPU, {kind}"


def cost_name(work: str) -> str:
    return f"{work}: processor, all"


def cancelled_name(benchmark: str) -> str:
    return f"{benchmark}: cancelled statements"


def round_lines(figures: Sequence[Figure]) -> list[str]:
    """Return the figures of one round, with a line for each work and system."""
    parts: dict[str, list[str]] = {}
    for figure in figures:
        work, _, quantity = figure.name.rpartition(": ")
        title = ", ".join(filter(None, [work, figure.system]))
        if figure.unit == CPU_SECONDS:
            title += f", {CPU_SECONDS}"
            text = f"{quantity.removeprefix('CPU, ')} {figure.value:.1f}"
        else:
            text = f"{quantity} {figure.value:,.2f} {figure.unit}"
        parts.setdefault(title, []).append(text)
    return [f"{title}: {'; '.join(texts)}" for title, texts in parts.items()]


def rows(figures: Sequence[Figure]) -> list[Row]:
    """Return one row for each figure and system, in the order of their first measurement."""
    rows_by_figure: dict[tuple[str, str], Row] = {}
    for figure in figures:
        key = (figure.name, figure.system)
        row = rows_by_figure.setdefault(key, Row(name=figure.name, unit=figure.unit, system=figure.system))
        row.values.append(figure.value)
    return list(rows_by_figure.values())


def ratio(punctual: Row, stock: Row) -> float | None:
    """Return how many times better Punctual is: higher for a rate, lower for a duration."""
    numerator, denominator = (punctual, stock) if punctual.is_rate else (stock, punctual)
    return numerator.median / denominator.median if numerator.median > 0 and denominator.median > 0 else None


def table(measured: Sequence[Row]) -> str:
    """Return the table as text. Stock Celery has its own rows, and a ratio in Punctual's rows."""
    stock = {row.name: row for row in measured if row.system == STOCK}
    lines = [f"{'what':<58} {'median':>10} {'worst':>10} {'best':>10} {'unit':<10} ratio"]
    for row in measured:
        name = row.name if row.system == PUNCTUAL else f"{row.name}, {row.system}"
        stock_row = stock.get(row.name) if row.system == PUNCTUAL else None
        times = ratio(row, stock_row) if stock_row else None
        values = " ".join(f"{value:>10,.2f}" for value in (row.median, row.worst, row.best))
        lines.append(f"{name:<58} {values} {row.unit:<10} {f'{times:.1f}x' if times else ''}".rstrip())
    return "\n".join([*lines, *_comparisons(measured)])


def _comparisons(measured: Sequence[Row]) -> list[str]:
    """Return Punctual's medians and worst rounds as multiples of the medians of its peers."""
    own = {row.name: row for row in measured if row.system == PUNCTUAL}
    lines = []
    for row in measured:
        if row.system in {PUNCTUAL, STOCK} or row.unit in {CONNECTIONS, CPU_SECONDS, "MB", ""} or row.is_rate:
            continue
        if row.name in own and row.median > 0:
            median, worst = own[row.name].median / row.median, own[row.name].worst / row.median
            lines.append(
                f"{row.name}: Punctual takes {median:.2f} times as long as {row.system}, {worst:.2f} in its worst round"
            )
    return lines


def save(measured: Sequence[Row], brokers: Mapping[tuple[str, str], str], path: Path) -> None:
    """Write all values of all rows as JSON. `brokers` has the broker for each name and system."""
    content = [
        {"name": row.name, "system": row.system, "unit": row.unit, "broker": brokers[row.name, row.system]}
        | {"median": row.median, "worst": row.worst, "values": row.values}
        for row in measured
    ]
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")
