"""`script/bench` runs the benchmarks and prints their table. Bounded in number and time, on loopback only."""

import argparse
import pkgutil
import sys
import time
import traceback
from collections.abc import Sequence
from pathlib import Path

from bench import chart, environment, figures, shapes
from deploy.local import supervisor

BENCHMARKS = {
    "soon": "bench.lateness:soon",
    "steady": "bench.lateness:steady",
    "steady-limits": "bench.lateness:beside_limits",
    "limit-gap": "bench.lateness:limit_gap",
    "calendar": "bench.calendars:edit",
    "stock-steady": "bench.stock_comparison:steady",
    "burst": "bench.bursts:burst",
    "stock-burst": "bench.stock_comparison:burst",
    "burst-new": "bench.bursts:burst_new",
    "burst-20ms": "bench.bursts:burst_20ms",
    "stock-burst-20ms": "bench.stock_comparison:burst_20ms",
    "burst-50k": "bench.bursts:burst_50k",
    "burst-100k": "bench.bursts:burst_100k",
    "backlog": "bench.bursts:backlog",
    "backlog-batched": "bench.bursts:backlog_batched",
    "stock-backlog": "bench.stock_comparison:backlog",
    "http-burst": "bench.http:burst",
    "http-bare": "bench.peers:bare",
    "http-pg-boss": "bench.peers:pg_boss",
    "http-graphile-worker": "bench.peers:graphile_worker",
    "http-no-preload": "bench.http:burst_without_preload",
    "http-100k": "bench.http:burst_100k",
    "http-slow": "bench.http:slow",
    "http-stalled": "bench.http:stalled",
    "http-tls": "bench.http:encrypted",
    "http-tls-one-host": "bench.http:encrypted_to_one_host",
    "http-steady": "bench.http:steady",
    "http-steady-released": "bench.http:steady_released",
    "http-memory": "bench.http:memory",
    "peers-instant": "bench.peers:instant",
    "peers-spread": "bench.peers:spread",
    "peers-1900": "bench.peers:small",
    "peers-20k": "bench.peers:double",
    "peers-100k": "bench.peers:huge",
    "defaults-commands": "bench.defaults:commands",
    "defaults-functions": "bench.defaults:functions",
    "defaults-threads": "bench.defaults:threads",
    "defaults-computing": "bench.defaults:computing",
    "defaults-hanging-4": "bench.defaults:hanging_4",
    "defaults-hanging-20": "bench.defaults:hanging_20",
    "defaults-hanging-50k": "bench.defaults:hanging_50k",
    "defaults-succeeding": "bench.defaults:succeeding",
    "defaults-failing": "bench.defaults:failing",
    "defaults-waiting": "bench.defaults:waiting",
    "deferred": "bench.deferred:punctual",
    "stock-deferred": "bench.deferred:stock",
    "app-start": "bench.app_starts:steady",
    "app-start-released": "bench.app_starts:steady_released",
    "app-burst": "bench.app_starts:burst",
    "app-burst-released": "bench.app_starts:burst_released",
    "size-1k": "bench.sizes:size_1k",
    "size-100k": "bench.sizes:size_100k",
    "size-1m": "bench.sizes:size_1m",
    "size-10m": "bench.rebuild:size_10m",
    "shards": "bench.shards:busiest_server",
    "shards-split": "bench.shards:split_pause",
    "recovery": "bench.recovery:after_seven_days",
    "growth": "bench.growth:growth",
    "retention": "bench.retention:retention",
    "pages": "bench.pages:pages",
    "api": "bench.api:api",
    "rest": "bench.rest:rest",
    "forecast": "bench.calls:forecast",
    "apply": "bench.calls:apply",
    "cli-start": "bench.cli_start:help_page",
    "inputs": "bench.inputs:inputs",
    "idle": "bench.idle:idle",
    "idle-after-burst": "bench.idle:after_burst",
    "idle-hour": "bench.idle:first_run",
}
"""Functions that measure once and return figures. Named as strings, because importing them reads the settings."""

ON_REQUEST = {"idle-after-burst", "idle-hour", "size-10m"}
"""Benchmarks that run only if they are named, because they wait for a long time, or need very much memory."""

OLD_NAMES = {"backlog-packed": "backlog-batched"}

GROUPS = {
    "apps": tuple(name for name in BENCHMARKS if name.startswith("app-")),
    "defaults": tuple(name for name in BENCHMARKS if name.startswith("defaults-")),
    "http": tuple(name for name in BENCHMARKS if name.startswith("http-")),
    "peers": tuple(name for name in BENCHMARKS if name.startswith("peers-")),
    "stock": ("burst", "stock-burst", "steady", "stock-steady"),
    "backlogs": ("backlog", "backlog-batched", "stock-backlog"),
    "size": ("size-1k", "size-100k", "size-1m"),
}


def selected(names: Sequence[str]) -> list[str]:
    """Return the selected benchmarks, each once, in the order above."""
    selected_names = {member for name in names for member in GROUPS.get(name, (name,))}
    return [name for name in BENCHMARKS if name in (selected_names or BENCHMARKS.keys() - ON_REQUEST)]


def measure(names: Sequence[str], rounds: int) -> tuple[list[figures.Figure], list[str]]:
    """Run each benchmark `rounds` times, in turns, so that a busy minute does not affect only one of them.

    Return the figures, and the rounds that failed.
    """
    all_figures: list[figures.Figure] = []
    failed: list[str] = []
    for number in range(rounds):
        for name in names:
            started = time.monotonic()
            environment.LAST_OUTPUT.clear()
            try:
                environment.clean()
                figures_ = pkgutil.resolve_name(BENCHMARKS[name])()
            except Exception as exc:  # noqa: BLE001 - the other results may have taken hours
                if not isinstance(exc, environment.NotReached | supervisor.StartError):
                    traceback.print_exc()
                failed.append(f"round {number + 1} of {name}")
                output = "".join(f"\n    {line}" for line in environment.LAST_OUTPUT)
                print(f"bench: {failed[-1]} failed: {exc}{output}", file=sys.stderr, flush=True)
                continue
            values = ", ".join(f"{figure.value:,.2f} {figure.unit}" for figure in figures_)
            seconds = time.monotonic() - started
            print(f"round {number + 1} of {rounds}: {name} took {seconds:.0f} s: {values}", file=sys.stderr, flush=True)
            all_figures += figures_
    return all_figures, failed


def report(rows: Sequence[figures.Row], options: argparse.Namespace) -> None:
    """Print the table, and write the requested files."""
    print(f"\n{figures.table(rows)}", flush=True)
    if options.json:
        figures.save(rows, options.json)
    if options.chart and (bursts := [row for row in rows if row.name == shapes.INSTANT.arrival_name]):
        options.chart.write_text(chart.draw(bursts), encoding="utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(prog="script/bench", description="Measure Punctual on this machine.")
    known_names = [*BENCHMARKS, *GROUPS]
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"benchmarks to run (default: all): {', '.join(known_names)}"
    )
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds of each benchmark (default: 5)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all values to this file")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="draw the results of `peers` into this SVG file")
    options = parser.parse_args()
    options.names = [OLD_NAMES.get(name, name) for name in options.names]
    if unknown := set(options.names) - set(known_names):
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; available: {', '.join(known_names)}")
    supervisor.interrupt_on_signal()
    names = selected(options.names)
    if options.chart and not {"http-burst", "peers-instant"}.intersection(names):
        parser.error("--chart draws the burst of HTTP calls; add the name peers")
    try:
        with environment.stores():
            measured, failed = measure(names, options.rounds)
            report(figures.rows(measured), options)  # before the clean-up, which fails if a database has ended
    except KeyboardInterrupt:
        return 130
    except (environment.ForeignData, supervisor.StartError) as exc:
        print(f"bench: {exc}", file=sys.stderr)
        return 1
    if failed:
        print(f"bench: these failed and are not in the table: {', '.join(failed)}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
