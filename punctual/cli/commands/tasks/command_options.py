"""The options --call, --cwd, --env, --expect and --skip-on, which stand for arguments of `shell.run`."""

from collections.abc import Mapping
from typing import Any

import click

from punctual.cli import param_types
from punctual.cli.console import AFTER_DASHES, Function
from punctual.types import Json

POSITIONS = ("argv", "env", "cwd", "call")

CALL_HELP = (
    "Call this function with your project's own Python, which follows two dashes."
    " --args and --kwargs then go to the function."
)

CWD_HELP = "The working directory of a command or call. A relative one starts at the worker's directory, not at yours."

NO_PROGRAM = {
    "call": "--call needs a Python after two dashes: --call app.jobs:nightly --cwd /srv/shop -- .venv/bin/python",
    "cwd": "--cwd needs a command, or the Python of --call, after two dashes.",
    "env": "--env needs a command, or the Python of --call, after two dashes.",
    "expect": "--expect needs a command after two dashes. For the statuses of a URL, put expect into --kwargs.",
    "skip_on": "--skip-on needs a command after two dashes. In a function, raise punctual.Skip.",
}

EXPECT_HELP = "The exit codes with which a command succeeds, such as 0,24. Default: 0."

SKIP_HELP = "The exit codes with which a command has nothing to do, so that its run is skipped. `none` removes them."


def _exit_codes(_context: click.Context, _parameter: click.Parameter, text: str | None) -> list[int] | None:
    if text is None:
        return None
    words = [] if text == "none" else text.replace(",", " ").split()
    if not all(word.isdecimal() for word in words):
        raise click.BadParameter(f"{text!r} is no list of exit codes, such as 0,24.")
    return [int(word) for word in words]


def add_all(function: Function) -> Function:
    for option in reversed(
        (
            click.option("--call", metavar="MODULE:NAME", help=CALL_HELP),
            click.option("--cwd", metavar="FOLDER", help=CWD_HELP),
            click.option(
                "--env",
                type=param_types.Pair("=", "NAME=VALUE"),
                multiple=True,
                metavar="NAME=VALUE",
                help="An environment variable of a command or call. Can be repeated.",
            ),
            click.option("--expect", metavar="CODES", callback=_exit_codes, help=EXPECT_HELP),
            click.option("--skip-on", metavar="CODES", callback=_exit_codes, help=SKIP_HELP),
        )
    ):
        function = option(function)
    return function


def command(options: Json) -> list[str]:
    """Return the words after two dashes."""
    words = list(options.get("command", ()))
    if words and words != click.get_current_context().meta[AFTER_DASHES]:
        # most often, these are the words of a cron expression without quotes
        raise click.UsageError(
            f"Got unexpected extra argument {words[0]!r}. Quote values with spaces, and put -- before a command."
        )
    return words


def arguments(options: Json) -> Json:
    """Return the arguments of `shell.run` that the options give, without the command."""
    given: Json = {}
    if options["call"]:
        own = {name: options[name] for name in ("args", "kwargs") if options[name] is not None}
        given["call"] = {"function": options["call"], **own}
    if options.get("cwd"):
        given["cwd"] = options["cwd"]
    if options.get("env"):
        given["env"] = dict(options["env"])
    return given | {name: options[name] for name in ("expect", "skip_on") if options.get(name) is not None}


def merged(options: Json, task: Mapping[str, Any]) -> Json:
    """Return a task's `args` and `kwargs` with the options. Its other variables and parts of its call stay."""
    given = arguments(options)
    if words := command(options):
        given["argv"] = words
    if task["target"] != "shell.run":
        names = ["a command" if name == "argv" else f"--{name.replace('_', '-')}" for name in given]
        raise click.UsageError(f"Only a task with the target shell.run takes {' and '.join(names)}.")
    if not isinstance(task["args"], list) or not isinstance(task["kwargs"], dict):
        raise click.UsageError("`args` must be a JSON array, and `kwargs` a JSON object.")
    kwargs = dict(zip(POSITIONS, task["args"], strict=False)) | task["kwargs"]
    if "call" in given and not kwargs.get("call") and not words:
        raise click.UsageError("This task runs a command, but --call needs a Python: `tasks change … -- PYTHON`.")
    for name, value in given.items():
        stored = kwargs.get(name)
        kwargs[name] = stored | value if isinstance(stored, dict) and isinstance(value, dict) else value
    return {"args": [], "kwargs": kwargs}
