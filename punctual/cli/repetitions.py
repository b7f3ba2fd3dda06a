"""Options that are given twice, although only one value counts.

The last value wins, because scripts override their defaults that way. If a user may expect the values to add up, the
warning shows how to write that.
"""

import copy
from collections.abc import Sequence
from typing import Any

import click

from punctual.cli.errors import clean

_ONE_CALL = "Call the command once for each value."
_ONE_TASK = "Create a task for each value."
_ONE_OBJECT = "Put all keys into one JSON object."

ADVICE: dict[str, str | None] = {
    "--cron": "Give each further expression with --also.",
    "--rrule": _ONE_TASK,
    "--at": _ONE_TASK,
    "--call": _ONE_TASK,
    "--after": "A task follows one other task. To wait for two, put a task with --wait-for between them.",
    "--on": "Use --on ended for both outcomes.",
    "--calendar": "A schedule has one calendar. Close the days of both in one calendar.",
    "--working-day": _ONE_TASK,
    "--categories": "Separate the names with commas, as in bank,de_facto.",
    "--holidays": "A calendar has the holidays of one place. Add other days with --closed.",
    "--weekend": "Separate the days with commas, as in FRI,SAT.",
    "--args": "Put all arguments into one JSON array.",
    "--kwargs": _ONE_OBJECT,
    "--message-headers": _ONE_OBJECT,
    "--file": _ONE_CALL,
    "--slot": _ONE_CALL,
    "--q": _ONE_CALL,
    "list --queue": _ONE_CALL,
    "--search": "Put all words into one value.",
    **dict.fromkeys(("--state", "--health", "--target", "--task", "forecast --queue", "resume --note"), _ONE_CALL),
    **dict.fromkeys(("--actor", "--action", "--subject", "--subject-id"), _ONE_CALL),
    "create --target": None,
    "change --target": None,
}
"""The options whose values seem to add up. An entry with the command's name comes first, and None exempts it."""

KEY_SEPARATORS = {"labels": ":", "fields": "=", "env": "="}
"""The repeatable options whose values are pairs, of which each key counts once."""


class Checked(click.Command):
    """A command that checks for repeated options before it converts any value."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:
            _check(self, ctx, args)
        return super().parse_args(ctx, args)


def _check(command: click.Command, ctx: click.Context, args: list[str]) -> None:
    typed = _typed_values(command, ctx, args)
    for option in command.params:
        values = typed.get(option.name or "")
        if not _takes_value(option) or not isinstance(values, list):
            continue
        flag = max(option.opts, key=len)
        if not option.multiple:
            _report(flag, values, ADVICE.get(f"{command.name} {flag}", ADVICE.get(flag)))
        elif separator := KEY_SEPARATORS.get(option.name or ""):
            _check_keys(flag, values, separator)


def _takes_value(param: click.Parameter) -> bool:
    return isinstance(param, click.Option) and not param.is_flag


def _typed_values(command: click.Command, ctx: click.Context, args: list[str]) -> dict[str, Any]:
    """Parse the arguments as if each option could be repeated."""
    twin = copy.copy(command)
    twin.params = [copy.copy(param) for param in command.params]
    for param in filter(_takes_value, twin.params):
        param.multiple = True
    typed, _, _ = twin.make_parser(ctx).parse_args(list(args))
    return typed


def _check_keys(flag: str, pairs: Sequence[str], separator: str) -> None:
    values_by_key: dict[str, list[str]] = {}
    for pair in pairs:
        key, _, value = pair.partition(separator)
        values_by_key.setdefault(key, []).append(value)
    for key, values in values_by_key.items():
        has_parts = flag == "--set" and all(value.lstrip().startswith(("{", "[")) for value in values)
        _report(f"{flag} {key}", values, "Put all its parts into one value." if has_parts else None)


def _report(name: str, values: Sequence[object], advice: str | None) -> None:
    if len(set(values)) > 1:
        _warn(name, len(values), advice)
    elif len(values) > 1:
        _warn(name, len(values))


def _warn(name: str, count: int, advice: str | None = None) -> None:
    """Print a warning without the values, because they may be secret."""
    warning = f"warning: {clean(name)} is given {count} times. Only its last value is used."
    if advice:
        warning += f" {advice}"
    click.echo(warning, err=True)
