"""The table of all rows, and the ranking of their gaps. Pure."""

import enum
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from bench.interfaces.rows import Cost, Row, Table

MAX_SERVER_SECONDS = 0.3
"""CPU seconds of the server for a page or a simple command."""

COSTLY_SECONDS = 2.0
"""CPU seconds of server and client from which any row is listed."""

LEGEND = """\
A cell has the CPU time of web + PostgreSQL + client, the statements, the 8 KiB pages that they read, and the duration.
Rows with * count all processes of the server in place of web, so they include its idle work."""


class Tolerance(NamedTuple):
    """Growth is a gap only if it exceeds both values."""

    factor: float
    difference: float


TOLERANCES = {"statements": Tolerance(1.25, 5), "pages": Tolerance(3, 2_000), "total": Tolerance(3, 0.2)}
"""By field of `Cost`. Pages grow with the depth of indexes, and the CPU time of a busy machine varies twofold."""


class Kind(enum.Enum):
    """The kinds of gaps with their headings, worst first."""

    FAILED = "Failed"
    SLOW = f"Pages and simple commands above {MAX_SERVER_SECONDS} CPU seconds of the server"
    GROWING = "Growing faster than their work"
    COSTLY = f"Other rows above {COSTLY_SECONDS:.0f} CPU seconds"


@dataclass(frozen=True, kw_only=True)
class Gap:
    kind: Kind
    row: str
    weight: float
    """Orders the gaps of one kind."""
    text: str
    statement: str = ""


def table_text(table: Table) -> str:
    sizes = sorted({size for row in table.rows.values() for size in row.costs})
    lines = [["feature", "interface", *(f"size {size}" for size in sizes)]]
    for row in table.rows.values():
        mark = "*" if row.is_whole_server else ""
        lines.append([row.feature, row.interface + mark, *(str(row.costs.get(size, "")) for size in sizes)])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    padded = [" | ".join(map(str.ljust, line, widths)).rstrip() for line in lines]
    return "\n".join([LEGEND, "", *padded])


def gaps(table: Table) -> list[Gap]:
    """Return the gaps of all rows, worst first."""
    found: list[Gap] = []
    for row in table.rows.values():
        found += list(_failures(row)) or [*_slowness(row), *_growth(row)] or _costliness(row)
    return sorted(found, key=lambda gap: (list(Kind).index(gap.kind), -gap.weight))


def gaps_text(ranked: Sequence[Gap]) -> str:
    lines = []
    for rank, gap in enumerate(ranked, 1):
        heading = f"{gap.kind.value}:"
        if heading not in lines:
            lines.append(heading)
        lines.append(f"{rank:>4}. {gap.row}: {gap.text}")
        if gap.statement:
            lines.append(f"        {gap.statement}")
    return "\n".join(lines) or "No gaps."


def _failures(row: Row) -> Iterator[Gap]:
    for size, cost in row.costs.items():
        if cost.problem:
            yield Gap(kind=Kind.FAILED, row=row.name, weight=-size, text=f"at size {size}: {cost.problem}")
            return


def _slowness(row: Row) -> Iterator[Gap]:
    size, cost = max(row.costs.items(), key=lambda item: item[1].server)
    if row.expectation.is_quick and cost.server > MAX_SERVER_SECONDS:
        yield _gap(Kind.SLOW, row, cost, cost.server, f"{cost.server:.2f} s at size {size} ({cost})")


def _growth(row: Row) -> Iterator[Gap]:
    smallest, largest = min(row.costs), max(row.costs)
    first, last = row.costs[smallest], row.costs[largest]
    allowed = 1 if row.expectation.is_constant else largest / smallest
    # the idle work in the counts of a whole server depends on the duration
    quantities = ["total"] if row.is_whole_server else list(TOLERANCES)
    factors = []
    for quantity in quantities:
        tolerance = TOLERANCES[quantity]
        expected, measured = getattr(first, quantity) * allowed, getattr(last, quantity)
        if measured > expected * tolerance.factor and measured > expected + tolerance.difference:
            factors.append(measured / (expected or tolerance.difference))
    if factors:
        text = f"from {first} at size {smallest} to {last} at size {largest}"
        yield _gap(Kind.GROWING, row, last, max(factors), text)


def _costliness(row: Row) -> Iterator[Gap]:
    size, cost = max(row.costs.items(), key=lambda item: item[1].total)
    if cost.total > COSTLY_SECONDS:
        yield _gap(Kind.COSTLY, row, cost, cost.total, f"{cost.total:.1f} s at size {size} ({cost})")


def _gap(kind: Kind, row: Row, cost: Cost, weight: float, text: str) -> Gap:
    is_database_bound = cost.postgresql > cost.total / 4
    return Gap(kind=kind, row=row.name, weight=weight, text=text, statement=cost.heaviest if is_database_bound else "")
