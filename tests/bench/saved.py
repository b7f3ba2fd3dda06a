"""Saves the results of a benchmark for the manual, and checks that it measures the figures that the manual shows."""

import sys
from collections.abc import Sequence

from manual.measured import pages, store

from bench import catalog, environment, figures


def is_shown(benchmark: str) -> bool:
    return bool(pages.shown_figures(benchmark))


def save(benchmark: str, measured: Sequence[figures.Figure], rounds: int) -> None:
    """Save the figures that the manual shows."""
    shown = pages.shown_figures(benchmark)
    entries = []
    for row in figures.rows(measured):
        if (row.name, row.system) not in shown:
            continue
        values = [round(value, 4) for value in row.values]
        entry = {"name": row.name, "system": row.system, "unit": row.unit}
        entry |= {"median": round(row.median, 4), "least": min(values), "most": max(values), "values": values}
        entries.append(entry)
    result = store.origin("script/bench", sys.argv[1:])
    result |= {"broker": catalog.broker(benchmark), "rounds": rounds, "figures": entries}
    unrelated = store.load(store.BENCH).keys() - pages.shown_beside(benchmark)
    store.save(store.BENCH, benchmark, result, unrelated)


def require_figures(benchmark: str, measured: Sequence[figures.Figure]) -> None:
    """Raise NotReached if a benchmark lacks a figure that the manual shows. Saving it would break the manual."""
    present = {(figure.name, figure.system) for figure in measured}
    missing = pages.shown_figures(benchmark) - present
    if missing:
        raise environment.NotReached(f"the manual shows figures that were not measured: {sorted(missing)}")
