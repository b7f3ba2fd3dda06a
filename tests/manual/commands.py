"""The page with all commands and their options."""

import importlib
import inspect

import click

from deploy import launcher
from manual import markdown

INTRODUCTION = """
# CLI reference

This page lists every `punctual` command with its options. `punctual COMMAND --help` prints the same text. For setup and
examples, see the [CLI guide](../guides/cli.md).

- `TASK` is the name or the ID of a task, and `RUN` is the ID of a run. The first 8 characters of an ID suffice.
- `DURATION` is a number of seconds, or a text such as `90s`, `5m`, `1h30m` or `7d`.
- `TIME` is a [time](../guides/cli.md#date-and-time-formats) such as `monday`, `"tomorrow 07:00"` or
  `2026-12-24T18:00`, in the zone of the machine or of `--timezone`. It can also have an offset, as in
  `2026-12-24T18:00:00+01:00`, or be a duration:
  `--since 2h` is two hours ago, and `--at 10m` is in ten minutes.
"""

REMEDY = "Give it a help text"


def page():
    from punctual.cli.__main__ import main  # noqa: PLC0415 - after its help was generated

    return markdown.page("punctual/cli", INTRODUCTION, *_sections(main, ["punctual"]))


def _sections(command, path):
    name = " ".join(path)
    if not command.add_help_option:  # it passes its arguments to the server's command
        command = importlib.import_module(launcher.MODULES[path[-1]]).main
    markdown.described(command.help, f"The command {name}", REMEDY)
    is_group = isinstance(command, click.Group)
    arguments, rows = _parameters(name, command)
    yield f"{'#' * min(max(len(path), 2), 3)} `{name}`"
    yield inspect.cleandoc(command.help).replace("\b\n", "")
    if arguments:
        yield f"Usage: `{' '.join([name, *arguments])}`"
    if rows:
        yield markdown.table(["option", "meaning"], rows)
    if examples := getattr(command, "examples", ""):
        yield "Examples:"
        yield f"```sh\n{examples}\n```"
    if is_group:
        for inner in command.list_commands(None):
            yield from _sections(command.get_command(None, inner), [*path, inner])


def _parameters(name, command):
    """Return the arguments for the usage line, and a row for each option."""
    arguments, rows = [], []
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            word = (parameter.metavar or parameter.name).upper().strip("[.]") + ("…" if parameter.nargs < 0 else "")
            arguments.append(word if parameter.required else f"[{word}]")
        elif not parameter.hidden:
            text = markdown.described(parameter.help, f"The option {parameter.opts[0]} of {name}", REMEDY)
            rows.append([_option(parameter), " ".join([text, *_notes(parameter)])])
    return arguments, rows


def _option(option):
    if option.is_flag:
        return ", ".join(f"`{word}`" for word in (*option.opts, *option.secondary_opts))
    if option.metavar:
        return f"`{option.opts[0]} {option.metavar}`"
    if option.type.name == "Path":
        return f"`{option.opts[0]} PATH`"
    is_number = isinstance(option.type, click.IntRange | click.FloatRange)
    return f"`{option.opts[0]} {'N' if is_number else option.opts[0].lstrip('-').upper()}`"


def _notes(option):
    if isinstance(option.type, click.Choice):
        yield f"One of {', '.join(f'`{choice}`' for choice in option.type.choices)}."
    if option.show_default:
        yield f"Default: `{option.default}`."
    if option.multiple and "repeated" not in option.help:
        yield "Can be repeated."
    if option.required:
        yield "Required."
