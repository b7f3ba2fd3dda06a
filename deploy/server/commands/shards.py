"""`punctual shards status` and `punctual shards split`."""

import sys
import time
from pathlib import Path

import click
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
from deploy.server.supervisor import StartError, command_line, interrupts
from punctual.cli import output

STEPS = {
    Kind.EMPTY: "is empty, and gets a copy of shard {source}",
    Kind.STANDBY: "is a standby of shard {source}, and is promoted",
    Kind.COPY: "is a copy of shard {source}",
}


def show_status(addresses: Addresses) -> int:
    rows, problems = status.read(addresses)
    _print("\n".join(output.aligned([status.HEADINGS, *rows])))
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


def _print(line: str) -> None:
    print(line, flush=True)


@click.command("punctual shards", cls=command_line.Command)
@click.argument("action", type=click.Choice(["status", "split"]), metavar="ACTION")
@click.option("--yes", is_flag=True, help="Split. Without it, `split` only checks and shows the plan.")
@click.option(
    "--separate-archives",
    is_flag=True,
    help="Confirm that servers with the same archive_command write to different archives.",
)
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of `punctual server`.")
def main(action: str, data: Path, *, yes: bool, separate_archives: bool) -> int:
    """Divide the tasks among several databases.

    ACTION is `status` or `split`. `status` shows each shard and its problems, and exits with 1 if there are any.
    `split` divides the tasks among DATABASE_URL and PUNCTUAL_SHARD_URLS.
    """
    if action == "status" and (yes or separate_archives):
        raise click.UsageError("--yes and --separate-archives belong to split.")
    interrupts.interrupt_on_signal()
    try:
        with backup.databases(data) as addresses:
            if action == "status":
                return show_status(addresses)
            return run_split(addresses, is_confirmed=yes, has_separate_archives=separate_archives)
    except psycopg.Error as exc:
        raise StartError(f"{connections.reason(exc)}. No task is lost; repeat the command") from None
    except KeyboardInterrupt:
        print("punctual: interrupted. No task is lost; repeat the command", file=sys.stderr)
        raise
