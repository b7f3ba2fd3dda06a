"""`punctual tasks`: create, list, show, change, pause, resume, run and delete tasks."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

from punctual import blanks
from punctual.cli import filters, forecast, output, param_types, runs, task_options
from punctual.cli.console import Console, Group, limited, pass_console

Function = TypeVar("Function", bound=Callable[..., Any])

COUNT_LIMIT = 1000
"""If a list is cut off, count up to this many tasks."""

HEALTH = ("failing", "late", "healthy", "paused", "finished")

COLUMNS: dict[str, output.Column] = {
    "id": "id",
    "name": "name",
    "state": "state",
    "target": "target",
    "schedule": lambda task: output.schedule(task["schedule"]),
    "next run": lambda task: None if task["state"] == "paused" else task["next_run_at"],
}


DRY_RUN_HELP = "Show the effect on the forecast without saving the task."


def field_options(function: Function) -> Function:
    """Add the options that define a task."""
    for option in reversed(
        (
            click.option("--name"),
            click.option("--description"),
            click.option("--target", help="Name of the target."),
            click.option("--args", type=param_types.ARRAY, metavar="JSON"),
            click.option("--kwargs", type=param_types.OBJECT, metavar="JSON"),
            click.option("--queue"),
            click.option("--priority", type=click.IntRange(0, 9)),
            click.option("--limit", metavar="NAME", help="A limit for calls at once or per second."),
            click.option("--timeout", type=param_types.DURATION, metavar="DURATION"),
            click.option(
                "--expires",
                type=param_types.DURATION,
                metavar="DURATION",
                help="Skip a run that has not started this long after its slot. To remove it: --set expires=null.",
            ),
            click.option("--overlap", type=click.Choice(["skip", "allow", "queue", "cancel"])),
            click.option("--max-runs", type=click.IntRange(min=1)),
            click.option("--starts-at", type=param_types.FUTURE_TIME, metavar="TIME"),
            click.option("--ends-at", type=param_types.FUTURE_TIME, metavar="TIME"),
            click.option("--cron", metavar="EXPRESSION", help="A cron expression."),
            click.option(
                "--every", type=param_types.DURATION, metavar="DURATION", help="An interval: 90s, 5m, 2h, 1d."
            ),
            click.option("--at", metavar="TIME", help="Run once, at a time or after a duration such as 30m."),
            click.option("--rrule", metavar="RULE", help="A recurrence rule (RFC 5545)."),
            click.option("--now", is_flag=True, help="Run once, immediately."),
            click.option("--starts", metavar="TIME", help="First possible slot of an --rrule."),
            click.option("--timezone", metavar="ZONE", help="Time zone of --cron and --rrule."),
            click.option(
                "--set",
                "fields",
                type=param_types.FIELD,
                multiple=True,
                metavar="FIELD=JSON",
                help="""Set any other field: 'retry={"max_attempts": 3}'.""",
            ),
        )
    ):
        function = option(function)
    return function


@click.group(cls=Group)
def tasks() -> None:
    """Create and manage tasks."""


@tasks.command("list", only_reads=True)
@filters.task_filters
@click.option("--search", metavar="WORDS", help="Words of the name, description, labels, target, host or program.")
@click.option("--health", type=click.Choice(HEALTH))
@limited
@pass_console
def index(console: Console, /, limit: int | None, **options: Any) -> None:
    """List tasks, newest first."""
    console.page("/tasks", options, COLUMNS, limit, count_to=COUNT_LIMIT)


@tasks.command(only_reads=True)
@click.argument("task")
@pass_console
def show(console: Console, /, task: str) -> None:
    """Show one task by its ID or name."""
    console.one(console.api.get_task(task))


@tasks.command(may_be_empty=["description"])
@click.option("--file", metavar="FILE", help="A JSON object with the fields of the task. Use - for standard input.")
@click.option("--label", "labels", type=param_types.LABEL, multiple=True, metavar="KEY:VALUE")
@field_options
@click.option("--replace", is_flag=True, help="If a task with this name exists, replace its definition.")
@click.option("--dry-run", is_flag=True, help=DRY_RUN_HELP)
@pass_console
def create(console: Console, /, *, replace: bool, dry_run: bool, **options: Any) -> None:
    """Create a task."""
    fields = task_options.task(options)
    if replace:
        if dry_run or not isinstance(fields.get("name"), str):
            raise click.UsageError("--replace requires a name and cannot be combined with --dry-run.")
        console.saved(console.api.put_task(fields["name"], fields))
    elif dry_run:
        forecast.effect(console, console.api.post("/tasks", fields, query={"dry_run": 1}, is_repeatable=False))
    else:
        console.saved(console.api.create_task(fields))


@tasks.command(may_be_empty=["description"])
@click.argument("task")
@click.option("--file", metavar="FILE", help="A JSON object with the fields to change. Use - for standard input.")
@field_options
@click.option("--if-version", type=click.IntRange(min=1), metavar="N", help="Fail if the task has another version.")
@click.option("--dry-run", is_flag=True, help=DRY_RUN_HELP)
@pass_console
def change(console: Console, /, task: str, if_version: int | None, *, dry_run: bool, **options: Any) -> None:
    """Change fields of a task. Other fields stay as they are."""
    fields = task_options.change(options)
    if dry_run:
        path = f"/tasks/{console.api.task_id(task)}"
        forecast.effect(console, console.api.patch(path, fields, version=if_version, query={"dry_run": 1}))
    else:
        console.saved(console.api.change_task(task, fields, version=if_version))


@tasks.command(may_be_empty=["note"])
@filters.task_or_filters
@click.option("--all", "is_all", is_flag=True, help="All active tasks. Requires --note.")
@click.option("--note", metavar="TEXT", help="Why.")
@pass_console
def pause(console: Console, /, task: str | None, note: str | None, *, is_all: bool, **options: Any) -> None:
    """Pause a task, or all that match, until they are resumed."""
    if is_all:
        if blanks.is_blank(note or ""):
            raise click.UsageError(
                "--all requires --note, so that `tasks resume --note` can resume exactly these tasks."
            )
        options["state"] = options["state"] or "active"
    filters.apply_action(console, "pause", task, options, {} if note is None else {"note": note or None})


@tasks.command()
@filters.task_or_filters
@click.option(
    "--from",
    "since",
    type=click.Choice(["now", "last"]),
    default="now",
    help="last: also run slots that were missed during the pause.",
)
@click.option("--note", metavar="TEXT", help="Only tasks that were paused with this note.")
@pass_console
def resume(console: Console, /, task: str | None, since: str, **options: Any) -> None:
    """Resume a paused task, or all that match."""
    filters.apply_action(console, "resume", task, options, {"from": since})


@tasks.command()
@filters.task_or_filters
@pass_console
def delete(console: Console, /, task: str | None, **options: Any) -> None:
    """Delete a task, or all that match. Their runs are kept."""
    filters.apply_action(console, "delete", task, options, {})


@tasks.command()
@click.argument("task")
@click.option(
    "--args", type=param_types.ARRAY, metavar="JSON", help="Positional arguments for this run, instead of the task's."
)
@click.option(
    "--kwargs", type=param_types.OBJECT, metavar="JSON", help="Keyword arguments for this run, instead of the task's."
)
@runs.wait_option
@pass_console
def run(console: Console, /, task: str, args: Any, kwargs: Any, wait: float | None) -> None:
    """Run a task now, regardless of its schedule."""
    run_ = console.api.run_task(task, args, kwargs)
    if wait is None:
        console.one(run_)
    else:
        runs.print_outcome(console, run_["id"], wait)


@tasks.command()
@click.argument("task")
@click.option("--since", type=param_types.PAST_TIME, required=True, metavar="TIME")
@click.option("--until", type=param_types.PAST_TIME, default="0s", metavar="TIME", help="Default: now.")
@click.option("--dry-run", is_flag=True, help="List the slots without running them.")
@pass_console
def backfill(console: Console, /, task: str, *, dry_run: bool, **span: str) -> None:
    """Run a task for past slots that have no run or were skipped."""
    body = {**span, "dry_run": True} if dry_run else span
    console.one(console.api.post(f"/tasks/{console.api.task_id(task)}/backfill", body))
