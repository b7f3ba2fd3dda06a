"""`punctual runs`: list, show, follow, cancel and retry runs."""

import math
import textwrap
from collections.abc import Callable
from typing import Any, TypeVar, get_args

import click

from punctual.cli import output, param_types
from punctual.cli.console import Console, Group, limited, pass_console
from punctual.cli.errors import CliError, clean
from punctual.types import Json, RunState

Function = TypeVar("Function", bound=Callable[..., Any])

STATES = get_args(RunState)

MAX_REASON = 100
"""Characters of an error in a table. `runs show` prints all of it."""


def _reason(run: Json) -> str | None:
    """Return why a run has failed, was skipped, or is waiting."""
    if run["error"]:
        return textwrap.shorten(f"{run['error']['type']}: {run['error']['message']}", MAX_REASON, placeholder=" …")
    return run["reason"] or (f"waits for {run['waits_for']}" if run["waits_for"] else None)


COLUMNS: dict[str, output.Column] = {
    "id": "id",
    "task": "task_name",
    "scheduled for": "scheduled_for",
    "state": "state",
    "attempt": "attempt",
    "late by ms": "lateness_ms",
    "reason": _reason,
}

DRY_COLUMNS = {name: COLUMNS[name] for name in ("id", "task", "scheduled for")}


class Unsuccessful(CliError):
    """The run that the command waited for has not succeeded."""

    exit_code = 3


def wait_option(function: Function) -> Function:
    """Add the option --wait. Its value is None if it is missing, and infinity if it has no number."""
    return click.option(
        "--wait",
        type=click.FloatRange(min=0),
        is_flag=False,
        flag_value=math.inf,
        metavar="[SECONDS]",
        help="Wait for the run to end, at most SECONDS. Exit code 3 if it has not succeeded.",
    )(function)


def run_filters(function: Function) -> Function:
    """Add the options that select runs."""
    ago = "a time, or a duration ago such as 2h."
    for option in (
        click.option("--until", type=param_types.PAST_TIME, metavar="TIME", help=f"Latest slot: {ago}"),
        click.option("--since", type=param_types.PAST_TIME, metavar="TIME", help=f"Earliest slot: {ago}"),
        click.option("--state", type=click.Choice(STATES)),
        click.option("--task", metavar="TASK", help="ID or name of a task. Deleted tasks need the ID."),
    ):
        function = option(function)
    return function


@click.group(cls=Group)
def runs() -> None:
    """List, show, cancel and retry runs."""


@runs.command("list", only_reads=True)
@run_filters
@limited
@pass_console
def index(console: Console, /, task: str | None, limit: int | None, **filters: str | None) -> None:
    """List runs, newest slot first."""
    task_filter = {"task_id": console.api.task_id(task)} if task else {}
    console.page("/runs", filters | task_filter, COLUMNS, limit)


@runs.command(only_reads=True)
@click.argument("run")
@wait_option
@pass_console
def show(console: Console, /, run: str, wait: float | None) -> None:
    """Show one run with its attempts."""
    if wait is None:
        console.one(console.api.get_run(run))
    else:
        print_outcome(console, run, wait)


@runs.command("output", only_reads=True)
@click.argument("run")
@click.option("--follow", "-f", is_flag=True, help="Continue until the run has ended.")
@click.option("--attempt", type=click.IntRange(min=1), help="Number of the attempt. Default: the latest.")
@pass_console
def show_output(console: Console, /, run: str, *, follow: bool, attempt: int | None) -> None:
    """Print the text that a run has printed and logged."""
    if follow and (state := console.api.get_run(run)["state"]) in {"pending", "queued"}:
        console.say(f"The run is {state}. Its output follows once a worker has started it.")
    lines = console.api.output(run, follow=follow, attempt=attempt)
    if console.as_json:
        console.json(list(lines))
        return
    for line in lines:
        click.echo(clean(line.expandtabs()))


@runs.command()
@click.argument("run")
@pass_console
def cancel(console: Console, /, run: str) -> None:
    """Cancel a run. A waiting run never starts, a running one is stopped."""
    console.one(console.api.cancel_run(run))


@runs.command()
@click.argument("run", required=False)
@run_filters
@click.option("--per-second", type=click.FloatRange(min=0.001), help="How many of them start per second.")
@click.option("--respect-overlap", is_flag=True, help="One run of a task at a time, unless it allows overlaps.")
@click.option("--dry-run", is_flag=True, help="List the runs without retrying them.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_console
def retry(console: Console, /, run: str | None, task: str | None, yes: bool, **options: Any) -> None:  # noqa: FBT001 - click's signature
    """Retry one failed run, or all that match the options, at most 10,000 at a time."""
    overlap = {"respect_overlap": True} if options.pop("respect_overlap") else {}
    filters = {name: value for name, value in options.items() if value and name not in {"per_second", "dry_run"}}
    if bool(run) == bool(task or filters):
        raise click.UsageError("Name one run, or select several with an option such as --since, but not both.")
    if run and options["dry_run"]:
        found = console.api.get_run(run)
        items = [found] if found["state"] in {"failed", "skipped"} else []
        _print_dry_run(console, {"runs": len(items), "more": False, "items": items})
        return
    if run:
        console.one(console.api.retry_run(run))
        return
    body = filters | ({"task_id": console.api.task_id(task)} if task else {})
    result = console.api.post("/runs/bulk/retry", body | {"dry_run": True})
    if options["dry_run"]:
        _print_dry_run(console, result)
        return
    if not yes:
        click.confirm(f"Retry {result['runs']:,} failed runs?", abort=True, err=True)
    result = console.api.post("/runs/bulk/retry", body | overlap | {"per_second": options["per_second"]})
    if console.as_json:
        console.json(result)
    else:
        click.echo(f"retried: {_number(result)}")


def _print_dry_run(console: Console, result: Json) -> None:
    if console.as_json:
        console.json(result)
        return
    if result.get("items"):  # not on standard output, from which scripts read the number
        click.echo(output.table(result["items"], DRY_COLUMNS), err=True)
    click.echo(f"matching: {_number(result)}")


def _number(result: Json) -> str:
    rest = ". There are more: repeat this for the rest" if result["more"] else ""
    return f"{result['runs']}{rest}"


def print_outcome(console: Console, /, run: str, wait: float) -> None:
    """Print a run once it has ended. Raise Unsuccessful unless it succeeded within `wait` seconds."""
    ended_run = console.api.wait_for_run(run, wait)
    console.one(ended_run)
    if ended_run["state"] != "succeeded":
        raise Unsuccessful(f"Run {run} has not succeeded. Its state is {ended_run['state']}.")
