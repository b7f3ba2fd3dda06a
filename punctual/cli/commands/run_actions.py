"""`punctual runs cancel` and `retry`, for one run, for the runs of a task, or for all that match."""

from functools import partial
from typing import Any, get_args

import click

from punctual._http import is_id
from punctual.cli import output, param_types
from punctual.cli.console import Command, Console, Function, pass_console
from punctual.cli.errors import CliError
from punctual.cli.terminal import run_views, screen
from punctual.client import ENDED
from punctual.text import masks, wording
from punctual.types import Json, Run, RunState

STATES = get_args(RunState)
FILTERS = ("task", "state", "since", "until")
DRY_COLUMNS: dict[str, output.Column] = {"id": "id", "task": "task_name", "scheduled for": "scheduled_for"}
NOUNS = {"retry": "failed run", "cancel": "open run"}
PAST_TENSES = {"retry": "retried", "cancel": "cancelled"}


def masked(run: Run) -> Json:
    """Mask the secrets in a run's own arguments, because the output of a script often goes to a log."""
    return {name: masks.mask(value) if name in {"args", "kwargs"} else value for name, value in run.items()}


def run_filters(function: Function) -> Function:
    """Add the options that select runs."""
    ago = "a time, or a duration ago such as 2h."
    for option in (
        click.option("--until", type=param_types.PAST_END, metavar="TIME", help=f"Latest scheduled time: {ago}"),
        click.option("--since", type=param_types.PAST_TIME, metavar="TIME", help=f"Earliest scheduled time: {ago}"),
        click.option("--state", type=click.Choice(STATES), help="Only runs in this state."),
        click.option("--task", metavar="TASK", help="ID or name of a task. Deleted tasks need the ID."),
    ):
        function = option(function)
    return function


def print_effects(console: Console, /, run: Any) -> None:
    """Print the warnings about runs that were just started, and the tasks that follow."""
    console.warn(run.get("warnings", ()))
    if names := run.get("downstream_tasks"):
        console.say(output.cell(f"note: {wording.following(names)}"))
        if not console.as_json:  # scripts read the lines of a run
            del run["downstream_tasks"]


def run_or_filters(function: Function) -> Function:
    """Add an argument for one run or task, the options that select several runs, `--dry-run` and `--yes`."""
    function = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")(function)
    function = click.option("--dry-run", is_flag=True, help="List the runs without changing them.")(function)
    return click.argument("run_or_task", metavar="[RUN|TASK]", required=False)(run_filters(function))


@click.command(cls=Command)
@run_or_filters
@pass_console
def cancel(console: Console, /, **options: Any) -> None:
    """Cancel one run, or the open runs of a task, or all that match the options, at most 1,000 at a time.

    A running run is stopped, and a waiting manual retry is undone.
    """
    run, filters = _select(console, options)
    if run is None:
        _apply_to_all(console, "cancel", filters, options)
    elif options["dry_run"]:
        found = console.api.get_run(run)
        _print_one_dry(console, found, would_change=found["state"] not in ENDED)
    else:
        console.one(console.api.cancel_run(run), run_views.cancelled)


@click.command(cls=Command)
@run_or_filters
@click.option("--per-second", type=click.FloatRange(min=0.001), help="How many of them start per second.")
@click.option("--respect-overlap", is_flag=True, help="One run of a task at a time, unless it allows overlaps.")
@click.option("--skip-repeated", is_flag=True, help="Leave out runs that were already repeated with other arguments.")
@pass_console
def retry(console: Console, /, **options: Any) -> None:
    """Retry one run, or the failed runs of a task, or all that match the options, at most 10,000 at a time."""
    run, filters = _select(console, options)
    if run is None:
        chosen = {name: options[name] for name in ("per_second", "respect_overlap", "skip_repeated") if options[name]}
        _apply_to_all(console, "retry", filters | chosen, options)
    elif options["skip_repeated"]:
        raise click.UsageError("--skip-repeated applies to several runs. Select them with an option such as --since.")
    elif options["dry_run"]:
        found = console.api.get_run(run)
        _print_one_dry(console, found, would_change=found["state"] in {"failed", "cancelled", "skipped"})
    else:
        retried = console.api.retry_run(run)
        print_effects(console, retried)
        console.one(retried, partial(run_views.queued, "Retrying run"))


def _select(console: Console, options: Json) -> tuple[str | None, Json]:
    """Return the ID of the named run, or else the filters that select several runs."""
    filters = {name: options[name] for name in FILTERS if options[name]}
    if bool(options["run_or_task"]) == bool(filters):
        raise click.UsageError("Name one run or task, or select runs with an option such as --since, but not both.")
    if "task" in filters:
        filters["task_id"] = console.api.task_id(filters.pop("task"))
    if filters:
        return None, filters
    key = options["run_or_task"]
    kind, found_id = ("run", key) if is_id(key) else console.api.run_or_task(key)  # a task's whole ID needs --task
    return (found_id, {}) if kind == "run" else (None, {"task_id": found_id})


def _apply_to_all(console: Console, action: str, body: Json, options: Json) -> None:
    """Apply an action to the matching runs. After a question, it applies only to the runs that were counted."""
    path = f"/runs/bulk/{action}"
    preview = console.api.post(path, body | {"dry_run": True})
    if repeated := preview.get("repeated"):
        console.say(
            f"note: the selection includes {wording.count(repeated, 'run')} already repeated with other arguments."
            " To leave out repeated runs, add --skip-repeated."
        )
    if options["dry_run"]:
        _print_dry_run(console, preview)
        return
    task = options["run_or_task"]
    if task and not preview["runs"]:
        raise CliError(f"The task {task!r} has no {NOUNS[action]}.")
    if not options["yes"]:
        if not task or preview["runs"] > 1:  # otherwise the name means exactly one run
            number = wording.count(preview["runs"], NOUNS[action])
            if preview["more"]:  # the limit applies to each shard, so the action may exceed the count
                number = f"more than {number}"
            click.confirm(f"{action.capitalize()} {number}?", abort=True, err=True)
        if "as_of" in preview:  # a server of 0.9.0 has none
            body = body | {"as_of": preview["as_of"]}
    result = console.api.post(path, body)
    print_effects(console, result)
    if console.as_json:
        console.json(result)
    else:
        click.echo(f"{PAST_TENSES[action]}: {_number(result)}")


def _print_one_dry(console: Console, run: Run, *, would_change: bool) -> None:
    items = [masked(run)] if would_change else []
    _print_dry_run(console, {"runs": len(items), "more": False, "items": items})


def _print_dry_run(console: Console, result: Json) -> None:
    if console.as_json:
        console.json(result)
        return
    if result.get("items") and console.is_for_people:
        screen.table(result["items"], DRY_COLUMNS)
    elif result.get("items"):  # not on standard output, from which scripts read the number
        click.echo(output.table(result["items"], DRY_COLUMNS), err=True)
    click.echo(f"matching: {_number(result)}")


def _number(result: Json) -> str:
    rest = ". There are more: repeat this for the rest" if result["more"] else ""
    return f"{result['runs']}{rest}"
