"""The options --call, --cwd and --env, which stand for arguments of `shell.run`."""

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import click

from punctual.cli import param_types
from punctual.types import Json

Function = TypeVar("Function", bound=Callable[..., Any])

POSITIONS = ("argv", "env", "cwd", "call")

CALL_HELP = (
    "Call this function with your project's own Python, which follows two dashes when you create the task."
    " --args and --kwargs then go to the function."
)

NO_PROGRAM = {
    "call": "--call needs a Python after two dashes: --call app.jobs:nightly --cwd /srv/shop -- .venv/bin/python",
    "cwd": "--cwd needs a command, or the Python of --call, after two dashes.",
    "env": "--env needs a command, or the Python of --call, after two dashes.",
}


def add_all(function: Function) -> Function:
    for option in reversed(
        (
            click.option("--call", metavar="MODULE:NAME", help=CALL_HELP),
            click.option("--cwd", metavar="FOLDER", help="The working directory of a command or call, on the worker."),
            click.option(
                "--env",
                type=param_types.Pair("=", "NAME=VALUE"),
                multiple=True,
                metavar="NAME=VALUE",
                help="An environment variable of a command or call. Can be repeated.",
            ),
        )
    ):
        function = option(function)
    return function


def arguments(options: Json) -> Json:
    """Return the arguments of `shell.run` that the options give."""
    given: Json = {}
    if options["call"]:
        own = {name: options[name] for name in ("args", "kwargs") if options[name] is not None}
        given["call"] = {"function": options["call"], **own}
    if options["cwd"]:
        given["cwd"] = options["cwd"]
    if options["env"]:
        given["env"] = dict(options["env"])
    return given


def changed(options: Json, present: Mapping[str, Any], changes: Json) -> Json:
    """Add the options to the changes of a task. Its other variables stay, and so do the omitted parts of its call."""
    task, given = {**present, **changes}, arguments(options)
    if task["target"] != "shell.run":
        raise click.UsageError(f"--{next(iter(given))} needs a task with the target shell.run.")
    if not isinstance(task["args"], list) or not isinstance(task["kwargs"], dict):
        raise click.UsageError("`args` must be a JSON array, and `kwargs` a JSON object.")
    kwargs = dict(zip(POSITIONS, task["args"], strict=False)) | task["kwargs"]
    if "call" in given and not kwargs.get("call"):
        raise click.UsageError("This task runs a command. To replace it, use `tasks create --replace --call …`.")
    for name, value in given.items():
        stored = kwargs.get(name)
        kwargs[name] = stored | value if isinstance(stored, dict) and isinstance(value, dict) else value
    return changes | {"args": [], "kwargs": kwargs}
