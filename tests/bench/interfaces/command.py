"""Runs the chosen groups at each size, and prints the report."""

import pkgutil
import sys
import traceback
from collections.abc import Sequence

from bench import environment, scale
from bench.figures import Figure
from bench.interfaces import features, installation, population, report, selection
from bench.interfaces.bench import Bench
from bench.interfaces.features import GROUPS
from bench.interfaces.rows import Cost, Table


def measure() -> list[Figure]:
    """Print the table and the gaps, and return their numbers. Raise NotReached if a request has failed."""
    chosen = selection.chosen()
    table = Table()
    try:
        for shards in sorted({GROUPS[name].shards for name in chosen.groups}):
            names = [name for name in chosen.groups if GROUPS[name].shards == shards]
            _run_groups(names, shards, chosen, table)
    finally:  # the rows so far may have taken half an hour
        gaps = report.gaps(table)
        if table.rows and not scale.is_tiny():
            print(report.table_text(table), report.gaps_text(gaps), sep="\n\n", flush=True)
    if not table.rows:
        raise environment.NotReached("no row matches --only")
    if failed := [gap.row for gap in gaps if gap.kind == report.Kind.FAILED]:
        raise environment.NotReached(f"these rows have failed: {'; '.join(failed)}")
    figures = []
    for kind in (report.Kind.SLOW, report.Kind.GROWING):
        count = sum(gap.kind == kind for gap in gaps)
        figures.append(Figure(name=f"interfaces: {kind.name.lower()} rows", value=count, unit="rows"))
    return figures


def _run_groups(names: Sequence[str], shards: int, chosen: selection.Selection, table: Table) -> None:
    with installation.running(shards) as server:
        for size in chosen.sizes:
            print(f"filling {shards} shard(s) to size {size}", file=sys.stderr, flush=True)
            population.grow(server, size)
            for name in names:
                if size == max(chosen.sizes) or not GROUPS[name].is_largest_only:
                    _run_group(name, Bench(server, table, size, chosen.only))


def _run_group(name: str, bench: Bench) -> None:
    """Record a failed set-up as a row, so that the other groups still run."""
    function = pkgutil.resolve_name(f"{features.__name__}.{GROUPS[name].function}")
    try:
        function(bench)
    except Exception as exc:  # noqa: BLE001 - the row reports it
        if not isinstance(exc, environment.NotReached):
            traceback.print_exc()
        bench.record(f"group {name}", "set-up", Cost(problem=f"{type(exc).__name__}: {exc}"))
