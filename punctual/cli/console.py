"""The options, output and lists that all commands share."""

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

import click

from punctual import blanks
from punctual.cli import output, param_types
from punctual.cli.errors import clean, clean_json
from punctual.client import Client
from punctual.types import Json

Function = TypeVar("Function", bound=Callable[..., Any])
LIMIT = 50


@dataclass
class Console:
    """Options and output of one call of the command line."""

    url: str
    as_json: bool = False

    @cached_property
    def api(self) -> Client:
        return Client(self.url or None)  # `Command` rejects an empty address unless it only reads

    def close(self) -> None:
        if "api" in vars(self):
            self.api.close()

    def many(self, items: Iterable[Json], columns: Mapping[str, output.Column]) -> None:
        """Print a list as a table or a JSON array."""
        if self.as_json:
            self.json(list(items))
        else:
            click.echo(output.table(items, columns))

    def page(
        self, path: str, query: Json, columns: Mapping[str, output.Column], limit: int | None, *, count_to: int = LIMIT
    ) -> None:
        """Print a list. If it ends at the default limit, report how many items there are, up to `count_to`."""
        items = list(self.api.items(path, query, limit=limit))
        self.many(items, columns)
        if limit != LIMIT or len(items) < LIMIT:
            return
        total = sum(1 for _ in self.api.items(path, query, limit=count_to + 1))
        if total > LIMIT:
            count_text = f"{LIMIT} of {total}" if total <= count_to else f"{LIMIT} of more than {count_to}"
            self.say(f"{count_text}. --all lists all of them.")

    def one(self, item: Any) -> None:
        """Print the fields of an item, or its JSON."""
        if self.as_json:
            self.json(item)
        else:
            click.echo(output.fields(item))

    def saved(self, task: Mapping[str, Any]) -> None:
        """Print a task that was saved, and the server's warnings about it."""
        self.one(task if self.as_json else {name: value for name, value in task.items() if name != "warnings"})
        for warning in task.get("warnings", ()):
            self.say(f"warning: {warning}")

    def json(self, value: Any) -> None:
        click.echo(clean_json(json.dumps(value, ensure_ascii=False, indent=2)))

    def say(self, text: str) -> None:
        """Print a message for people on standard error."""
        click.echo(clean(text), err=True)


pass_console = click.make_pass_decorator(Console)


class Command(click.Command):
    """A command with the option --json.

    It rejects blank values, because a variable that is not set must not widen a change. The exceptions are commands
    with `only_reads`, and the parameters that `may_be_empty` names.
    """

    def __init__(
        self, *args: Any, only_reads: bool = False, may_be_empty: Collection[str] = (), **options: Any
    ) -> None:
        super().__init__(*args, **options)
        self.only_reads, self.may_be_empty = only_reads, may_be_empty
        option = click.Option(["--json"], is_flag=True, expose_value=False, callback=_as_json, help="Print JSON.")
        self.params.append(option)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not self.only_reads and not ctx.resilient_parsing:
            self._reject_blanks(ctx, args)
        return super().parse_args(ctx, args)

    def _reject_blanks(self, ctx: click.Context, args: list[str]) -> None:
        """Check the values as they were typed, so that neither defaults nor conversions hide a blank one."""
        message = f"{blanks.RULE} Is a variable not set? Nothing was changed."
        if ctx.find_root().params.get("url") == "":  # the client would fall back to another server
            raise click.BadParameter(message, ctx, param_hint="'--url'")
        typed, _, _ = self.make_parser(ctx).parse_args(list(args))
        for param in self.params:
            if param.name not in self.may_be_empty and _has_blank(param, typed.get(param.name or "")):
                raise click.BadParameter(message, ctx, param)


def _has_blank(param: click.Parameter, typed: object) -> bool:
    values = typed if isinstance(typed, list | tuple) else [typed]
    is_label = param.type in (param_types.LABEL, param_types.FILTER)
    is_blank = blanks.has_blank_key if is_label else blanks.is_blank
    return any(isinstance(value, str) and is_blank(value) for value in values)


class Group(click.Group):
    """A group of commands with the option --json."""

    command_class = Command
    group_class = type


def _as_json(ctx: click.Context, _param: click.Parameter, value: bool) -> None:  # noqa: FBT001 - click's signature
    if value:
        ctx.ensure_object(Console).as_json = True


LISTS_ALL = "punctual.all"


def limited(function: Function) -> Function:
    """Add the options --limit and --all. The command receives `limit`, which is None for --all."""
    all_option = click.option(
        "--all", is_flag=True, is_eager=True, expose_value=False, callback=_note_all, help="List everything."
    )
    limit_option = click.option(
        "--limit",
        type=click.IntRange(min=1),
        metavar="N",
        callback=_limit,
        help=f"Maximum number of items. Default: {LIMIT}.",
    )
    return limit_option(all_option(function))


def _note_all(ctx: click.Context, _param: click.Parameter, value: bool) -> None:  # noqa: FBT001 - click's signature
    ctx.meta[LISTS_ALL] = value


def _limit(ctx: click.Context, _param: click.Parameter, limit: int | None) -> int | None:
    return None if ctx.meta.get(LISTS_ALL) else limit or LIMIT
