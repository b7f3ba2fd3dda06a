"""Pause, resume or delete one task, or all that match a filter."""

import sys
from collections import Counter
from contextlib import ExitStack, suppress

import click

from punctual.cli import output, param_types
from punctual.cli.console import Console, Function
from punctual.cli.terminal import task_views
from punctual.errors import PunctualError
from punctual.text import wording
from punctual.types import Json, Task

STATES = ("active", "paused", "completed")
PAST_TENSES = {"pause": "paused", "resume": "resumed", "delete": "deleted"}
REQUIRED_STATES = {"pause": "active", "resume": "paused"}
"""The state of the tasks that an action changes."""

DRY_COLUMNS: dict[str, output.Column] = {"id": "id", "name": "name", "note": "note"}


def task_filters(function: Function, states: tuple[str, ...] = STATES) -> Function:
    """Add the options that select tasks."""
    for option in (
        click.option(
            "--label",
            type=param_types.FILTER,
            multiple=True,
            callback=lambda _context, _option, labels: labels or None,
            metavar="KEY:VALUE",
            help="Only tasks with this label. If it is repeated, all must match.",
        ),
        click.option("--target", help="Only tasks that call this target."),
        click.option("--state", type=click.Choice(states), help="Only tasks in this state."),
        click.option("--q", metavar="TEXT", help="Only tasks whose name or description contains this text."),
    ):
        function = option(function)
    return function


def list_filters(function: Function) -> Function:
    """Add the options that select tasks to read, which may be deleted."""
    return task_filters(function, (*STATES, "deleted"))


def task_or_filters(function: Function) -> Function:
    """Add an argument for one task, the options that select several, `--yes` and `--dry-run`."""
    function = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")(function)
    function = click.option("--dry-run", is_flag=True, help="List the tasks without changing them.")(function)
    return click.argument("task", required=False)(task_filters(function))


def apply_action(console: Console, action: str, task: str | None, options: Json, extra: Json) -> None:
    """Apply an action to one task, or to all that match, after a confirmation."""
    is_confirmed, is_dry = options.pop("yes"), options.pop("dry_run")
    filters = {name: value for name, value in options.items() if value is not None}
    if bool(task) == bool(filters):
        raise click.UsageError("Name one task, or select several with an option such as --label, but not both.")
    if is_dry:
        _show_dry_run(console, action, task, filters | extra)
        return
    if task:
        _apply_to_one(console, action, task, extra)
        return
    preview = {} if is_confirmed else _confirm(console, action, filters)
    total = _apply_to_all(console, action, filters | extra | preview)
    if preview:
        _note_rest(console, action, filters)
    if console.as_json:
        console.json({"tasks": total})
    else:
        click.echo(f"{PAST_TENSES[action]}: {total}")


def _apply_to_one(console: Console, action: str, task: str, extra: Json) -> None:
    found_task = console.api.get_task(task)
    if action == "delete":
        warnings = _warnings_of_deletion(console, found_task)
        console.api.delete(f"/tasks/{found_task['id']}")
        console.one({"id": found_task["id"], "name": found_task["name"], "state": "deleted"}, task_views.deleted)
        console.warn(warnings)
    else:
        changed_task = console.api.post(f"/tasks/{found_task['id']}/{action}", extra)
        title = f"{PAST_TENSES[action].capitalize()} task"
        if action == "resume" and changed_task.get("disabled_reason"):
            console.say(f"warning: the task stays paused until its app enables it. {changed_task['note']}")
            title = "No pause is left on task"
        console.saved(changed_task, console.changed_task(title))


def _warnings_of_deletion(console: Console, task: Task) -> list[str]:
    """Name the waits for a task, because the response to a deletion has no body."""
    warnings = []
    with suppress(PunctualError):  # no warning is worth a failed deletion
        for wait in console.api.items("/tasks", {"target": "upstream.wait"}):
            named = wait["kwargs"].get("tasks")
            if isinstance(named, list) and wait["state"] != "completed":
                keys = [key for key in (task["name"], task["id"]) if key and key in named]
                warnings += [wording.lost_task(wait["name"], key) for key in keys]
    return warnings


def _show_dry_run(console: Console, action: str, task: str | None, body: Json) -> None:
    if task:
        result = _dry_result_of_one(console.api.get_task(task), action, body)
    else:
        result = console.api.post(f"/tasks/bulk/{action}", body | {"dry_run": True})
        result["tasks"] = result["total"]  # the command repeats the call until no task is left
    if console.as_json:
        console.json(result)
        return
    if result["items"]:
        console.many(result["items"], DRY_COLUMNS)
    rest = f". The first {len(result['items'])} are listed" if result["more"] else ""
    click.echo(f"would be {PAST_TENSES[action]}: {result['total']}{rest}")


def _dry_result_of_one(task: Task, action: str, body: Json) -> Json:
    """Return the result that a bulk action would have for one task."""
    would_change = task["state"] == REQUIRED_STATES.get(action, task["state"])
    if action == "pause" and task["state"] == "paused":
        would_change = body.get("note", task["note"]) != task["note"] or body.get("until") != task.get("resumes_at")
    items = [{"id": task["id"], "name": task["name"], "note": task["note"]}] if would_change else []
    return {"tasks": len(items), "more": False, "total": len(items), "items": items}


def _confirm(console: Console, action: str, filters: Json) -> Json:
    """Ask whether to go on. Return the field that keeps the action to the tasks that were counted."""
    preview = console.api.post(f"/tasks/bulk/{action}", filters | {"dry_run": True})
    if action == "resume":  # some pauses may be somebody else's
        for note, count in Counter(task["note"] for task in preview["items"] if task["note"]).items():
            console.say(f"{count} paused with the note: {note}")
    values = {name: value if isinstance(value, tuple) else (value,) for name, value in filters.items()}
    matching = ", ".join(f"{name}={value}" for name in values for value in values[name])
    click.confirm(f"{action} every task with {matching} ({preview['total']:,} now)?", abort=True, err=True)
    return {"as_of": preview["as_of"]} if "as_of" in preview else {}  # a server of 0.9.0 has none


def _note_rest(console: Console, action: str, filters: Json) -> None:
    with suppress(PunctualError):  # the action is done, so the command must not fail
        if left := console.api.post(f"/tasks/bulk/{action}", filters | {"dry_run": True})["total"]:
            tasks = wording.count(left, "task")
            console.say(f"note: {tasks} changed or appeared after the question. Repeat the command for the rest.")


def _apply_to_all(console: Console, action: str, body: Json) -> int:
    """Repeat the action until no task is left, because the server processes a limited number at a time.

    After an error, report how many tasks were already processed.
    """
    path, total, warnings = f"/tasks/bulk/{action}", 0, []
    try:
        with ExitStack() as stack:
            bar = None
            while True:
                response: Json = console.api.post(path, body)
                total += int(response["tasks"])
                warnings += response.get("warnings", ())
                if bar is not None:
                    bar.update(response["tasks"])
                if not response["more"] or not response["tasks"]:
                    return total
                if bar is None and sys.stderr is not None and sys.stderr.isatty():
                    length = total + console.api.post(path, body | {"dry_run": True})["total"]
                    label = PAST_TENSES[action]
                    bar = click.progressbar(length=length, label=label, show_pos=True, file=sys.stderr)
                    stack.enter_context(bar).update(total)
    except PunctualError:
        console.say(f"{PAST_TENSES[action]} before the error: {total}")
        raise
    finally:
        console.warn(warnings)  # after the bar, which would overwrite them
