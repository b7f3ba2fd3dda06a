"""`punctual tasks`: create, list, show, change, pause, resume, run and delete tasks."""

import math
from contextlib import suppress
from functools import partial
from typing import Any

import click

from punctual import schedule_types
from punctual.cli import output, param_types
from punctual.cli.commands import forecast, run_actions, runs
from punctual.cli.commands.tasks import (
    command_options,
    filters,
    slots,
    task_options,
    versions,
    wait_defaults,
)
from punctual.cli.commands.tasks.field_help import FIELD_HELP
from punctual.cli.connection import SHORT_ID
from punctual.cli.console import Console, Group, limited, pass_console
from punctual.cli.terminal import run_views, task_views
from punctual.errors import PunctualError
from punctual.text import blanks
from punctual.types import Json, Task

HEALTH = ("failing", "late", "healthy", "paused", "finished")


def _next_run(task: Json) -> str | None:
    if task["state"] == "paused":
        return f"paused until {task['resumes_at']}" if task.get("resumes_at") else None
    is_skipped = any(each["slot"] == task["next_run_at"] for each in task.get("skips", ()))
    return f"{task['next_run_at']} (skipped)" if is_skipped else task["next_run_at"]


def _health(task: Json) -> str:
    status, duration = task_views.status(task).text, task_views.running_for(task)
    return f"{status} (running for {duration})" if duration else status


COLUMNS: dict[str, output.Column] = {
    "id": "id",
    "name": "name",
    "state": "state",
    "target": "target",
    "schedule": lambda task: output.schedule(task["schedule"]),
    "next run": _next_run,
    "health": _health,
}

DRY_RUN_HELP = "Show the effect on the forecast without saving the task."

CREATE_EXAMPLES = r"""
# A Python function, on weekdays at 07:00. Needs PUNCTUAL_TASK_MODULES=jobs.
punctual tasks create --name report --target jobs.send_report \
  --cron "0 7 * * MON-FRI" --timezone Europe/Berlin

# A shell command, every hour. Needs PUNCTUAL_SHELL=on.
punctual tasks create --name space --every 1h -- df -h /

# An HTTP call, every 5 minutes, with up to 3 attempts.
punctual tasks create --name ping --every 5m --attempts 3 \
  --url https://example.com/health
"""


@click.group(cls=Group)
def tasks() -> None:
    """Create and manage tasks."""


@tasks.command("list", only_reads=True, shows_times=True, sections={"Less common options": ["q"]})
@filters.list_filters
@click.option("--search", metavar="WORDS", help="Words of the name, description, labels, target, URL or program.")
@click.option("--queue", help="Only tasks in this queue.")
@click.option("--health", type=click.Choice(HEALTH), help="Only tasks with this health.")
@click.option("--cannot-run", is_flag=True, default=None, help="Only active tasks that cannot run.")
@limited
@pass_console
def index(console: Console, /, limit: int | None, **options: Any) -> None:
    """List tasks, newest first."""
    if console.is_for_people:
        console.first(partial(console.api.tasks_with_last_runs, options), COLUMNS, limit, task_views.COLUMNS)
    else:
        console.page("/tasks", options, COLUMNS, limit)


@tasks.command(only_reads=True, shows_times=True)
@click.argument("task")
@pass_console
def show(console: Console, /, task: str) -> None:
    """Show one task by its ID or name."""
    console.one(console.api.get_task(task), lambda found: task_views.show(console.api.with_next_slot(found)))


@tasks.command(may_be_empty=["description"], sections=task_options.HELP_SECTIONS, examples=CREATE_EXAMPLES)
@click.option("--name", help=FIELD_HELP["name"])
@click.option("--url", metavar="URL", help="Call this URL. --kwargs can add `method`, `headers` and a body.")
@click.option(
    "--label", "labels", type=param_types.LABEL, multiple=True, metavar="KEY:VALUE", help=FIELD_HELP["labels"]
)
@task_options.add_all
@click.option("--file", metavar="FILE", help="A JSON object with the fields of the task. Use - for standard input.")
@click.option("--replace", is_flag=True, help="If a task with this name exists, replace its definition.")
@click.option("--dry-run", is_flag=True, help=DRY_RUN_HELP)
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@pass_console
def create(console: Console, /, *, replace: bool, dry_run: bool, **options: Any) -> None:
    """Create a task that calls a --target, a --url, a function with --call, or the program after two dashes.

    No shell interprets the program's arguments, but placeholders such as {{task}} are replaced. For pipes and
    variables, use `-- bash -o pipefail -c '…'`.
    """
    options["wait_for"] = [_complete(console, each) for each in options["wait_for"]]
    fields = task_options.with_call(_with_predecessor(console, task_options.task(options)), options)
    fields = task_options.with_time_limit(fields, options, {})
    fields = wait_defaults.add(console, fields, options["wait_for"], replaces=replace)
    if len(options["command"]) == 1 and " " in options["command"][0]:
        console.say(
            "warning: The command is one word with spaces. Remove its quotes, or write `-- bash -o pipefail -c '…'`."
        )
    if replace:
        if dry_run or not isinstance(fields.get("name"), str):
            raise click.UsageError("--replace requires a name and cannot be combined with --dry-run.")
        task = console.api.put_task(fields["name"], fields)
        console.saved(task, console.changed_task("Saved task", ["schedule"]))
    elif dry_run:
        forecast.effect(console, console.api.post("/tasks", fields, query={"dry_run": 1}, is_repeatable=False))
        return
    else:
        task = console.api.create_task(fields)
        console.saved(task, partial(_show_created, console))
    _note_utc(console, task, options)


def _show_created(console: Console, task: Json) -> None:
    task = console.api.with_schedule_in_words(task)
    task_views.created(console.api.with_next_slot(task))


def _note_utc(console: Console, task: Task, options: Json) -> None:
    if options["cron"] or options["rrule"]:
        console.note_utc(task["schedule"], options["timezone"])


def _with_predecessor(console: Console, fields: Json) -> Json:
    """Complete the short ID of the task that a follower waits for."""
    match fields.get("schedule"):
        case {"type": "after", "task": str(task)}:
            return fields | {"schedule": fields["schedule"] | {"task": _complete(console, task)}}
    return fields


def _complete(console: Console, task: str) -> str:
    is_short_id = SHORT_ID.fullmatch(task) and not console.api.named_task(task)
    return console.api.full_id(task, "task") if is_short_id else task


@tasks.command(may_be_empty=["description"], sections=task_options.HELP_SECTIONS)
@click.argument("task")
@click.option("--name", help="A new name, which no other active or paused task has.")
@click.option("--url", metavar="URL", help="Call this URL instead. The method, headers and body stay.")
@click.option(
    "--label",
    "labels",
    type=param_types.LABEL,
    multiple=True,
    metavar="KEY:VALUE",
    help="Add this label, or change its value. The other labels stay.",
)
@click.option("--remove-label", "removed_labels", multiple=True, metavar="KEY", help="Remove the label with this key.")
@task_options.add_all
@click.option("--file", metavar="FILE", help="A JSON object with the fields to change. Use - for standard input.")
@click.option("--if-version", type=click.IntRange(min=1), metavar="N", help="Fail if the task has another version.")
@click.option("--dry-run", is_flag=True, help=DRY_RUN_HELP)
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@pass_console
def change(console: Console, /, task: str, if_version: int | None, *, dry_run: bool, **options: Any) -> None:
    """Change fields of a task. Other fields stay as they are, and so do the other parts of its schedule.

    The words after two dashes replace the program of a command, or the Python of a call.
    """
    command_options.command(options)  # before any request
    options["wait_for"] = [_complete(console, each) for each in options["wait_for"]]
    present = console.api.get_task(task) if task_options.needs_present(options) else None
    fields = _with_predecessor(console, task_options.change(options, present))
    if present:
        task = present["id"]
        if task_options.copies_present(options, fields, present):  # somebody may change these values meanwhile
            if_version = if_version or present["version"]
    if dry_run:
        path = f"/tasks/{console.api.task_id(task)}"
        forecast.effect(console, console.api.patch(path, fields, version=if_version, query={"dry_run": 1}))
        return
    changed = console.api.change_task(task, fields, version=if_version)
    console.saved(changed, console.changed_task("Changed task", fields))
    _note_utc(console, changed, options)


@tasks.command(may_be_empty=["note"])
@filters.task_or_filters
@click.option("--all", "is_all", is_flag=True, help="All active tasks. Requires --note.")
@click.option(
    "--note", metavar="TEXT", help="The reason for the pause. The web UI shows it, and `resume --note` selects by it."
)
@click.option(
    "--until",
    type=param_types.FUTURE_TIME,
    metavar="TIME",
    help="Resume at a time such as monday, or after a duration such as 2h.",
)
@pass_console
def pause(
    console: Console, /, task: str | None, note: str | None, until: str | None, *, is_all: bool, **options: Any
) -> None:
    """Pause a task, or all that match, until a time or until they are resumed."""
    if is_all:
        if blanks.is_blank(note or ""):
            raise click.UsageError(
                "--all requires --note, so that `tasks resume --note` can resume exactly these tasks."
            )
        options["state"] = options["state"] or "active"
    extra = ({} if note is None else {"note": note or None}) | ({} if until is None else {"until": until})
    filters.apply_action(console, "pause", task, options, extra)


@tasks.command()
@click.argument("task")
@click.option(
    "--slot", type=slots.SLOT, metavar="TIME", help="The scheduled time to skip, or its day. Default: the next one."
)
@pass_console
def skip(console: Console, /, task: str, slot: str | None) -> None:
    """Skip one upcoming run of a task. It is recorded as skipped."""
    with slots.explain_zone(console, slot):
        skipping = console.api.skip_slot(task, slots.choose(console, task, slot, is_skipped=False))
    console.one(skipping, console.changed_task("Skipping a run of"))


@tasks.command()
@click.argument("task")
@click.option("--slot", type=slots.SLOT, metavar="TIME", help="The skipped time, or its day. Default: the first one.")
@pass_console
def unskip(console: Console, /, task: str, slot: str | None) -> None:
    """Undo the skip of an upcoming run."""
    slot = slots.choose(console, task, slot, is_skipped=True)
    console.one(console.api.unskip_slot(task, slot), console.changed_task("Restored a run of"))


@tasks.command()
@filters.task_or_filters
@click.option(
    "--from",
    "since",
    type=click.Choice(["now", "last"]),
    help="now: skip the runs missed during the pause. last: catch up on them. Default: the choice made"
    " for the maintenance, or else now.",
)
@click.option("--note", metavar="TEXT", help="Only tasks that were paused with this note.")
@pass_console
def resume(console: Console, /, task: str | None, since: str | None, **options: Any) -> None:
    """Resume a paused task, or all that match."""
    filters.apply_action(console, "resume", task, options, {"from": since} if since else {})


@tasks.command()
@filters.task_or_filters
@pass_console
def delete(console: Console, /, task: str | None, **options: Any) -> None:
    """Delete a task, or all that match. Their runs are kept, and `restore` brings them back."""
    filters.apply_action(console, "delete", task, options, {})


@tasks.command()
@click.argument("task")
@click.option(
    "--args", type=param_types.ARRAY, metavar="JSON", help="Positional arguments for this run, instead of the task's."
)
@click.option(
    "--kwargs", type=param_types.OBJECT, metavar="JSON", help="Keyword arguments for this run, instead of the task's."
)
@click.option("--call", metavar="MODULE:NAME", help="For a task that calls a function: pass --args and --kwargs to it.")
@runs.wait_option
@click.option("--follow", "-f", is_flag=True, help="Print the run's output live. Exit code 3 if it has not succeeded.")
@pass_console
def run(console: Console, /, task: str, wait: float | None, *, follow: bool, **options: Any) -> None:
    """Run a task now, regardless of its schedule."""
    if follow and wait not in {None, math.inf}:
        raise click.UsageError("--follow continues until the run has ended. It cannot be combined with --wait SECONDS.")
    if options["call"]:
        options = command_options.merged(options, console.api.get_task(task))
    run_ = console.api.run_task(task, options["args"], options["kwargs"])
    run_actions.print_effects(console, run_)
    _warn_of_problems(console, run_["task_id"])
    if wait is None and not follow:
        console.one(run_, partial(run_views.queued, "Started run"))
        return
    if console.is_for_people:
        run_views.started("Started run", run_)
    if follow:
        runs.follow_to_end(console, run_["id"])
    else:
        runs.print_outcome(console, run_["id"], wait or 0, run_views.outcome)


def _warn_of_problems(console: Console, task_id: str) -> None:
    with suppress(PunctualError):  # the run has started, so a failed exit could make a script start another one
        task = console.api.get(f"/tasks/{task_id}")
        for obstacle in (task.get("health") or {}).get("obstacles", ()):
            console.say(f"warning: {obstacle['message']} {obstacle['remedy']}")
        schedule = task["schedule"]
        if schedule_types.of(schedule).has_upstream:
            console.say(
                f"warning: This run gets no result of {output.cell(schedule['task'])}, and fails if it needs one."
                " To pass a result on, run that task instead."
            )


@tasks.command()
@click.argument("task")
@click.option(
    "--since",
    type=param_types.PAST_TIME,
    required=True,
    metavar="TIME",
    help="Earliest scheduled time: a time, or a duration ago such as 7d.",
)
@click.option(
    "--until", type=param_types.PAST_END, default="0s", metavar="TIME", help="Latest scheduled time. Default: now."
)
@click.option("--dry-run", is_flag=True, help="List the scheduled times without starting runs.")
@pass_console
def backfill(console: Console, /, task: str, *, dry_run: bool, **span: str) -> None:
    """Run a task for past scheduled times that have no run or were skipped."""
    body = {**span, "dry_run": True} if dry_run else span
    console.one(console.api.post(f"/tasks/{console.api.task_id(task)}/backfill", body))


tasks.add_command(versions.index)
tasks.add_command(versions.restore)
