"""`punctual apply`: create, update and delete the tasks that code or YAML files declare."""

import importlib.util
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import Any

import click

from punctual import declarations, schedule_types
from punctual._time_limits import DEFAULT_TIMEOUT
from punctual.cli.commands.files import applied_states
from punctual.cli.console import Command, Console, pass_console
from punctual.cli.errors import CliError
from punctual.cli.importers import conversion, limit_entries, python_code, upload, yaml_tasks
from punctual.converters.drafts import Conversion, Draft
from punctual.errors import Rejected
from punctual.execution import project_targets, signatures


class HasDifferences(CliError):
    """The server has other tasks than the source declares, or no worker offers their targets."""

    exit_code = 3


@dataclass
class _Plan:
    tasks: list[Draft]
    calendars: list[Draft]
    owner: str
    prune: bool


@click.command(cls=Command)
@click.argument("source", metavar="MODULE|FILE|FOLDER")
@click.option("--owner", required=True, help="Label of these tasks. Only tasks with this label are changed.")
@click.option("--prune", is_flag=True, help="Delete tasks of this owner that are no longer declared.")
@click.option("--adopt", is_flag=True, help="Take over existing tasks of these names that have no owner.")
@click.option("--check", is_flag=True, help="Change nothing. Exit code 3 if there are differences.")
@click.option("--dry-run", is_flag=True, help="Show the changes without making them.")
@pass_console
def apply(console: Console, /, source: str, owner: str, *, prune: bool, adopt: bool, **modes: bool) -> None:
    """Create and update the tasks that `@punctual.schedule` declares in MODULE, or a YAML FILE, or those in FOLDER.

    If MODULE has a Celery app or a Flask app factory, all task modules of that app are read.
    All tasks change together or none. `state: paused` disables a task, and an operator's pause stays.
    """
    check, dry_run = modes["check"], modes["check"] or modes["dry_run"]
    path = Path(source)
    is_code = source.endswith(".py") or not path.exists() or (path / "__init__.py").exists()
    declared_tasks = _from_code(console, source) if is_code else yaml_tasks.read(path)
    calendars = conversion.take_kind(declared_tasks, "calendar")
    limits = conversion.take_kind(declared_tasks, "limit")
    conversion.reject_duplicates(declared_tasks)
    if declared_tasks.problems:
        raise CliError("; ".join(map(str, declared_tasks.problems)))
    for note in declared_tasks.notes:
        console.say(f"warning: {note}")
    if not declared_tasks.drafts and (prune or not (calendars or limits)):
        advice = " Name the module that contains `@punctual.schedule`, such as shop.tasks." if is_code else ""
        raise CliError(f"{source} declares no tasks. Nothing was changed.{advice}")
    if prune and not is_code:
        _reject_emptied_files(console, path, declared_tasks, owner)
    if adopt:
        for draft in declared_tasks.drafts:
            draft.fields["adopt"] = True
    applied_states.translate(console.api, declared_tasks.drafts, owner)
    plan = _Plan(declared_tasks.drafts, calendars, owner, prune)
    has_changed_limits = bool(limits) and _apply_limits(console, limits, plan, dry_run=dry_run)
    result = upload.send(console, plan.tasks, calendars=calendars, dry_run=dry_run, owner=owner, prune=prune)
    _name_adopted(console, result, dry_run=dry_run)
    targets, offered = {draft.fields["target"] for draft in declared_tasks.drafts}, _offered(console)
    unavailable_targets = sorted(each for each in targets if not project_targets.find_pattern(each, offered))
    for target in unavailable_targets:
        console.say(f"no worker offers {target!r} yet")
    has_changes = result.created or result.updated or result.deleted or result.calendars or has_changed_limits
    if check and (has_changes or unavailable_targets):
        raise HasDifferences(f"{source} and the server differ.")


def _offered(console: Console) -> set[str]:
    return {target["name"] for target in console.api.items("/targets", {}, is_sized=False) if target["available"]}


def _apply_limits(console: Console, limits: list[Draft], plan: _Plan, *, dry_run: bool) -> bool:
    """Save the new and changed limits, and return whether there are any. A dry run removes new ones from the plan."""
    present = limit_entries.existing(console)
    changed = [each for each in limits if limit_entries.settings(each) != present.get(each.fields["name"])]
    checkable = limit_entries.without(plan.tasks, {each.fields["name"] for each in changed} - present.keys())
    if dry_run:
        plan.tasks = checkable
    elif changed and (checkable or plan.calendars):
        _rehearse(console, replace(plan, tasks=checkable))
    limit_entries.save(console, changed, present, dry_run=dry_run)
    return bool(changed)


def _rehearse(console: Console, plan: _Plan) -> None:
    """Raise CliError if the server would reject the tasks, because limits are saved in separate transactions."""
    tasks = [task.fields for task in plan.tasks]
    calendars = [{name: each.fields[name] for name in each.fields.keys() - {"kind"}} for each in plan.calendars]
    try:
        console.api.import_tasks(tasks, calendars=calendars, owner=plan.owner, prune=plan.prune, dry_run=True)
    except Rejected as exc:
        error = upload.ImportRejected(exc, plan.tasks, upload.Outcome(), plan.calendars, plan.owner)
        for line in error.lines:
            console.say(line)
        raise error from exc


def _name_adopted(console: Console, result: upload.Outcome, *, dry_run: bool) -> None:
    relabelled = [task for task in result.updated if "labels" in task["fields"]]
    if names := [task["name"] for task in relabelled if not task["fields"]["labels"]["before"].get("owner")]:
        console.say(f"{len(names)} {'would be ' if dry_run else ''}adopted: {', '.join(names)}")


def _reject_emptied_files(console: Console, folder: Path, declared_tasks: Conversion, owner: str) -> None:
    """Raise CliError if a file is empty and tasks would be deleted, because a failed generator leaves such a file."""
    files = (file for file in sorted(folder.rglob("*")) if file.suffix.lower() in yaml_tasks.SUFFIXES)
    empty_file = next((file for file in files if file.is_file() and not file.read_bytes().strip()), None)
    if empty_file is None:
        return
    owned = console.api.tasks(label=f"owner:{owner}")
    # `--prune` keeps completed tasks
    in_use = {task["name"] or task["id"] for task in owned if task["state"] != "completed"}
    if deleted := sorted(in_use - {draft.fields["name"] for draft in declared_tasks.drafts}):
        raise CliError(
            f"{empty_file} is empty, and --prune would delete {len(deleted)} of the tasks, such as {deleted[0]!r}. "
            "Nothing was changed. If this is intended, delete the file or write [] into it."
        )


def _from_code(console: Console, source: str) -> Conversion:
    conversion_ = Conversion()
    with python_code.import_context(source.partition(":")[0]):
        _import_task_modules(python_code.load_project(source), source)
        for declaration in declarations.declared:
            task = declaration.task()
            conversion_.add(task["name"], task)
            for warning in _warnings(console, declaration.target, task):
                conversion_.note(task["name"], warning)
    return conversion_


def _import_task_modules(module: ModuleType, source: str) -> None:
    """Import the modules that a worker of the module's app imports.

    A module of tasks stands for itself alone, even if it imports the app, because other modules may have other owners.
    """
    has_tasks = any(getattr(each.target, "__module__", "") == module.__name__ for each in declarations.declared)
    names_app = ":" in source or module.__name__.endswith(("celery", "celery_app"))
    if (names_app or not has_tasks) and importlib.util.find_spec("celery"):
        from punctual.cli.importers.from_beat import celery_app  # noqa: PLC0415 - YAML files need no Celery

        if app := celery_app.find(module, source):
            app.loader.import_default_modules()


def _warnings(console: Console, target: Any, task: dict[str, Any]) -> Iterator[str]:
    """Name the settings of the app that do not apply to a task. Applying them would change existing tasks."""
    if not hasattr(target, "app"):
        return
    config, schedule = target.app.conf, task["schedule"]
    has_zone = str(config.timezone or "UTC") not in {"UTC", "Etc/UTC"}
    if has_zone and schedule_types.of(schedule).has_local_times and not schedule.get("timezone"):
        yield f'its schedule has no time zone, so it uses UTC; add timezone="{config.timezone}" to follow the app'
    limit = ("timeout" not in task and signatures.time_limit(target)) or DEFAULT_TIMEOUT
    if limit < DEFAULT_TIMEOUT or (limit > DEFAULT_TIMEOUT and task["target"] not in _offered(console)):
        yield f"its timeout of {DEFAULT_TIMEOUT} s replaces the app's time limit; add timeout={limit} to keep that"
