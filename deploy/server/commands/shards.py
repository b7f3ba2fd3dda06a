"""`punctual shards status` and `punctual shards split`."""

import argparse
import sys
import time
from collections.abc import Sequence
from itertools import zip_longest

import psycopg

from app.db import connections
from app.shards import layout
from deploy.server import locations
from deploy.server.backups import backup
from deploy.server.shards import replication
from deploy.server.shards.addresses import Addresses
from deploy.server.splitting import plan as plans
from deploy.server.splitting import split, status
from deploy.server.splitting.plan import Database, Kind, Plan
from deploy.server.supervisor import StartError, interrupts

STEPS = {
    Kind.EMPTY: "is empty, and gets a copy of shard {source}",
    Kind.STANDBY: "is a standby of shard {source}, and is promoted",
    Kind.COPY: "is a copy of shard {source}",
}


def show_status(addresses: Addresses) -> int:
    rows, problems = status.read(addresses)
    _print_table([status.HEADINGS, *rows])
    for problem in problems:
        _print(f"problem: {problem}")
    return 1 if problems else 0


def run_split(addresses: Addresses, *, is_confirmed: bool, has_separate_archives: bool = False) -> int:
    """Show the plan, and follow it if that is confirmed."""
    with plans.check(addresses, has_separate_archives=has_separate_archives) as plan:
        if plan.is_done:
            _print("Nothing to split. To add a shard, append the URL of its database to PUNCTUAL_SHARD_URLS.")
            _print_unused_slots(plan)
            return 0
        _print_plan(plan)
        if not is_confirmed:
            stop = "stop all processes of Punctual, and " if plan.new else ""
            _print(f"Nothing was changed. To go on, {stop}repeat this command with --yes.")
            return 0
        started = time.monotonic()
        split.divide(plan, _print)
        _print(
            f"Start Punctual now, with beats and workers for each shard. That took {time.monotonic() - started:.1f} s."
        )
        split.clean(plan, _print)
        _print_unused_slots(plan)
    _print("The split is complete. Make a backup, because earlier ones fit only the earlier number of shards.")
    return 0


def _print_plan(plan: Plan) -> None:
    if not plan.new:
        _print("An earlier split or restore has not finished. Its remaining steps move no task.")
        return
    _print(f"All checks have passed. The plan, from {plan.before} to {plan.after} shards:")
    buckets = plan.addresses.buckets
    for database in plan.databases:
        share = f"{len(layout.buckets_of(database.number, plan.after, buckets))} of {buckets} buckets"
        start = f"  shard {database.number} ({plan.addresses.describe(database.number)})"
        if database.kind == Kind.EXISTING:
            _print(f"{start} keeps {share}")
        else:
            step = STEPS[database.kind].format(source=plan.source_of(database.number).number)
            _print(f"{start} {step}; it keeps {share}")
            _print_ties(database)


def _print_ties(database: Database) -> None:
    if replication.read_archive(database.connection.execute):
        _print("    It archives its log. Check that no other shard writes to that archive.")
    [(slot,)] = database.connection.execute("SHOW primary_slot_name")
    if slot and database.kind == Kind.STANDBY:
        _print(f"    Its replication slot {slot} stays behind. Drop it after the split.")


def _print_unused_slots(plan: Plan) -> None:
    for database in plan.databases:
        for slot in replication.find_unused_slots(database.connection.execute):
            _print(f"problem: shard {database.number}: {slot}")


def _print_table(rows: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip_longest(*rows, fillvalue="")]
    for row in rows:
        _print("  ".join(value.ljust(width) for value, width in zip(row, widths, strict=False)).rstrip())


def _print(line: str) -> None:
    print(line, flush=True)


def main() -> int:
    """Parse the command line and run the command."""
    parser = argparse.ArgumentParser(prog="punctual shards", description="Divide the tasks among several databases.")
    commands = parser.add_subparsers(dest="command", required=True)
    showing = commands.add_parser("status", help="show each shard and its problems; exit code 1 if there are any")
    splitting = commands.add_parser("split", help="divide the tasks among DATABASE_URL and PUNCTUAL_SHARD_URLS")
    splitting.add_argument("--yes", action="store_true", help="split; without it, only check and show the plan")
    splitting.add_argument(
        "--separate-archives",
        action="store_true",
        help="confirm that servers with the same archive_command write to different archives",
    )
    for each in (showing, splitting):
        each.add_argument(
            "--data", type=locations.path, default=locations.DATA, help="data folder of `punctual server`"
        )
    options = parser.parse_args()
    interrupts.interrupt_on_signal()
    try:
        with backup.databases(options.data) as addresses:
            if options.command == "status":
                return show_status(addresses)
            return run_split(addresses, is_confirmed=options.yes, has_separate_archives=options.separate_archives)
    except (StartError, OSError) as exc:
        print(f"punctual: {exc}", file=sys.stderr)
    except psycopg.Error as exc:
        print(f"punctual: {connections.reason(exc)}. No task is lost; repeat the command", file=sys.stderr)
    except KeyboardInterrupt:
        print("punctual: interrupted. No task is lost; repeat the command", file=sys.stderr)
        return 130
    return 1
