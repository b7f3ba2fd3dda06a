"""The options of `tasks create` and `tasks change`, and the JSON that they stand for."""

from collections.abc import Callable, Mapping
from typing import Any

import click

from punctual import _time_limits
from punctual.cli import param_types
from punctual.cli.commands.tasks import command_options, schedule_options
from punctual.cli.commands.tasks.field_help import FIELD_HELP
from punctual.cli.console import Function
from punctual.types import Json

UNCHANGED_OPTIONS = (
    "name",
    "description",
    "target",
    "args",
    "kwargs",
    "queue",
    "priority",
    "limit",
    "timeout",
    "expires",
    "message_headers",
    "message_priority",
    "sent_by",
    "overlap",
    "max_runs",
    "starts_at",
    "ends_at",
)

PARTIAL_OPTIONS = ("url", "labels", "removed_labels", "call", "cwd", "env", "command", "wait_for")
"""The options of `change` for a part of a field that the API replaces as a whole."""

HELP_SECTIONS = {
    "Schedule": (*schedule_options.KINDS, *schedule_options.PARTS),
    "Less common options": (
        *("args", "queue", "priority", "limit", "expires", "max_runs", "starts_at", "ends_at"),
        *("message_headers", "message_priority", "sent_by", "file", "fields", "replace", "if_version"),
    ),
}

ATTEMPTS_HELP = "Attempts of a run, including the first. 3 retries a failed run twice. New tasks have `1`."

WAIT_HELP = (
    "Instead of a target: wait until this task has succeeded for the same period, or fail at --timeout."
    " Can be repeated. A new task without a schedule starts after the first of them,"
    " with --overlap allow if all of them recur."
)

TIMEOUT_ADVICE = "For a URL, it sets the request's timeout instead of 30 s, and the task gets 5 s more."


def _field_option(field: str, *, advice: str = "", **attributes: Any) -> Callable[[Function], Function]:
    """Return the option for a field of a task, with the description from the field's schema."""
    text = f"{FIELD_HELP[field]} {advice}".strip()
    return click.option(f"--{field.replace('_', '-')}", help=text, **attributes)


def add_all(function: Function) -> Function:
    """Add the options that `create` and `change` share."""
    for option in reversed(
        (
            _field_option("target"),
            click.option("--wait-for", multiple=True, metavar="TASK", help=WAIT_HELP),
            command_options.add_all,
            _field_option("kwargs", type=param_types.OBJECT, metavar="JSON"),
            _field_option("description"),
            click.option("--attempts", type=click.IntRange(min=1), metavar="N", help=ATTEMPTS_HELP),
            _field_option("timeout", type=param_types.DURATION, metavar="DURATION", advice=TIMEOUT_ADVICE),
            _field_option("overlap", type=click.Choice(["skip", "allow", "queue", "cancel"])),
            schedule_options.add_all,
            _field_option("args", type=param_types.ARRAY, metavar="JSON"),
            _field_option("queue"),
            _field_option("priority", type=click.IntRange(0, 9)),
            _field_option("limit", metavar="NAME"),
            _field_option(
                "expires", type=param_types.DURATION, metavar="DURATION", advice="To remove it: --set expires=null."
            ),
            _field_option("max_runs", type=click.IntRange(min=1)),
            _field_option("starts_at", type=param_types.FUTURE_TIME, metavar="TIME"),
            _field_option("ends_at", type=param_types.FUTURE_END, metavar="TIME"),
            _field_option("message_headers", type=param_types.OBJECT, metavar="JSON"),
            _field_option("message_priority", type=click.IntRange(0, 255), metavar="N"),
            _field_option("sent_by", type=click.Choice(["punctual", "app"])),
            click.option(
                "--set",
                "fields",
                type=param_types.FIELD,
                multiple=True,
                metavar="FIELD=JSON",
                help="Set any other field, or one part of notify, retry or catchup: notify.remind_after=4h.",
            ),
        )
    ):
        function = option(function)
    return function


def task(options: Json) -> Json:
    """Return the fields of a new task."""
    return _fields(options, _read_file(options), schedule_options.new(options), {})


def _read_file(options: Json) -> Json:
    return param_types.read_object(options["file"]) if options["file"] else {}


def _fields(options: Json, file_fields: Json, schedule: Json | None, present: Mapping[str, Any]) -> Json:
    """Return the fields from the file and the options. Options override the file, and --set overrides both."""
    option_fields = _unchanged_fields(options)
    if options["labels"]:
        option_fields["labels"] = dict(options["labels"])
    set_fields = {name: value for name, value in options["fields"] if "." not in name}
    if schedule or "schedule" not in file_fields | set_fields:
        schedule = schedule_options.with_anchor(options, schedule, present.get("schedule", {}))
    if schedule:
        option_fields["schedule"] = schedule
    for name in sorted(option_fields.keys() & set_fields.keys()):
        click.echo(f"warning: --set {name} replaces the value of another option.", err=True)
    fields = file_fields | option_fields | set_fields
    if options["wait_for"]:
        fields = _with_wait(fields, options, present)
    _set_parts(fields, options)
    if options["attempts"]:
        if "retry.max_attempts" in dict(options["fields"]):
            raise click.UsageError("--attempts and --set retry.max_attempts cannot be combined.")
        retry = fields.get("retry") or {}
        if not isinstance(retry, dict) or ("retry" in set_fields and "max_attempts" in retry):
            raise click.UsageError("--attempts sets `max_attempts`. `retry` must be a JSON object without it.")
        fields["retry"] = retry | {"max_attempts": options["attempts"]}
    return fields


def _unchanged_fields(options: Json) -> Json:
    of_function = ("args", "kwargs") if options["call"] else ()
    return {name: options[name] for name in UNCHANGED_OPTIONS if options[name] is not None and name not in of_function}


def _with_wait(fields: Json, options: Json, present: Mapping[str, Any]) -> Json:
    if options["url"] or options.get("command") or fields.get("target", "upstream.wait") != "upstream.wait":
        raise click.UsageError(
            "A task with --wait-for only waits, so it takes no other target, URL or command."
            " Put the job into a second task, with --after and the name of the waiting task."
        )
    if "kwargs" not in fields and present.get("target") == "upstream.wait" and "ahead" in present["kwargs"]:
        fields = fields | {"kwargs": {"ahead": present["kwargs"]["ahead"]}}
    return {"args": []} | _with_argument(fields, "--wait-for", "upstream.wait", "tasks", list(options["wait_for"]))


def _set_parts(fields: Json, options: Json) -> None:
    for name, value in options["fields"]:
        whole, dot, part = name.partition(".")
        if not dot:
            continue
        others = fields.get(whole) or {}
        if not isinstance(others, dict):
            raise click.UsageError(f"--set {name} sets a part of `{whole}`, which must be a JSON object.")
        fields[whole] = others | {part: value}


def with_call(fields: Json, options: Json) -> Json:
    """Add the target and the argument that --url or a command stands for."""
    url, command = options["url"], command_options.command(options)
    if command and ":" in str(target := fields.get("target")):
        raise click.UsageError(f"A command sets the target to shell.run. To call that function, use --call {target}.")
    if url and command:
        raise click.UsageError("--url and a command cannot be combined.")
    if url:
        fields = _with_argument(fields, "--url", "http.request", "url", url)
    if command:
        fields = _with_argument(fields, "A command", "shell.run", "argv", command)
    for name, value in command_options.arguments(options).items():
        if fields.get("target") != "shell.run":
            raise click.UsageError(command_options.NO_PROGRAM[name])
        fields = _with_argument(fields, f"--{name.replace('_', '-')}", "shell.run", name, value)
    return fields


def _with_argument(fields: Json, source: str, target: str, name: str, value: Any) -> Json:
    kwargs = fields.get("kwargs") or {}
    if fields.get("target", target) != target:
        raise click.UsageError(f"{source} sets the target to {target}. Remove the other target.")
    if not isinstance(kwargs, dict) or name in kwargs:
        raise click.UsageError(f"{source} sets `{name}`. The other kwargs must be a JSON object without it.")
    return fields | {"target": target, "kwargs": kwargs | {name: value}}


def with_time_limit(fields: Json, options: Json, present: Mapping[str, Any]) -> Json:
    """Apply --timeout to the request of a task that calls a URL, unless the command gives either timeout itself."""
    seconds, whole = options["timeout"], {**present, **fields}
    if seconds is None or whole.get("target") != "http.request" or "timeout" in dict(options["fields"]):
        return fields
    args, kwargs = whole.get("args", []), whole.get("kwargs", {})
    if not isinstance(args, list) or not isinstance(kwargs, dict):  # the server rejects them
        return fields
    if "timeout" in fields.get("kwargs", {}) or len(fields.get("args", [])) > _time_limits.TIMEOUT_POSITION:
        return fields
    fields = fields | {"timeout": _time_limits.task_timeout(seconds)}
    if len(args) > _time_limits.TIMEOUT_POSITION:
        return fields | {"args": [*args[: _time_limits.TIMEOUT_POSITION], seconds]}
    return fields | {"kwargs": _time_limits.request_arguments(kwargs, seconds)}


def _with_new_url(present: Mapping[str, Any], changes: Json, url: str) -> Json:
    """Add the URL to the changes of a task, with the other arguments that it has or gets."""
    if changes.get("target", present["target"]) != "http.request":
        raise click.UsageError("--url needs a task with the target http.request. Add --target and --kwargs.")
    args = changes.get("args", present["args"])
    if args:  # the first positional argument is the URL
        return changes | {"args": [url, *args[1:]]}
    return changes | {"kwargs": {**changes.get("kwargs", present["kwargs"]), "url": url}}


def needs_present(options: Json) -> bool:
    """Return whether a change builds on the present definition of the task."""
    if options["starts_at"] or options["timeout"]:
        return True
    return _changes_part(options) or schedule_options.needs_present(options)


def _changes_part(options: Json) -> bool:
    return any(options[name] for name in PARTIAL_OPTIONS) or bool(command_options.arguments(options))


def copies_present(options: Json, changes: Json, present: Mapping[str, Any]) -> bool:
    """Return whether the changes contain values of the present task, so that they need its version."""
    schedule = changes.get("schedule")
    has_new_type = isinstance(schedule, dict) and schedule.get("type") != present["schedule"]["type"]
    copies_request = bool(options["timeout"]) and present["target"] == "http.request"
    return has_new_type or copies_request or _changes_part(options)


def change(options: Json, present: Mapping[str, Any] | None) -> Json:
    """Return the changed fields. `present` is the task, if the options need it. Raise UsageError if nothing changes."""
    file_fields = _read_file(options)
    _check_whole_fields(options, file_fields | dict(options["fields"]))
    if present and schedule_options.needs_present(options):
        changes = _fields(options, file_fields, schedule_options.changed(options, present["schedule"]), present)
    else:
        changes = _fields(options, file_fields, schedule_options.new(options), present or {})
    if present and (options["labels"] or options["removed_labels"]):
        changes["labels"] = _changed_labels(options, present["labels"])
    changes = with_time_limit(changes, options, present or {})
    if present and options["url"]:
        changes = _with_new_url(present, changes, options["url"])
    if present and (options["command"] or command_options.arguments(options)):
        changes |= command_options.merged(options, {**present, **changes})
    if not changes:
        raise click.UsageError("Nothing to change. Use an option such as --cron EXPRESSION, or --file.")
    return changes


def _check_whole_fields(options: Json, whole: Json) -> None:
    """Raise UsageError if an option changes a part of a field that --file or --set gives, which would drop either."""
    if "schedule" in whole and schedule_options.has_only_parts(options):
        flag = "--" + min(schedule_options.parts(options)).replace("_", "-")
        raise click.UsageError(f"--set or --file gives the schedule. Put the value of {flag} there too.")
    if whole.get("notify", {}) is None and any(name.startswith("notify.") for name in whole):
        raise click.UsageError("--set or --file resets notify. Set its parts in a second command.")
    if "labels" in whole and options["labels"]:
        raise click.UsageError("--set or --file replaces all labels. Put the value of --label there too.")
    if "labels" in whole and options["removed_labels"]:
        raise click.UsageError("--set or --file replaces all labels. Leave out --remove-label.")


def _changed_labels(options: Json, present: Json) -> Json:
    if unknown := set(options["removed_labels"]) - present.keys():
        raise click.UsageError(f"--remove-label: The task has no label with the key {min(unknown)!r}.")
    kept = {key: value for key, value in present.items() if key not in options["removed_labels"]}
    return kept | dict(options["labels"])
