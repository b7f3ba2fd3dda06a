"""The options, output and lists that all commands share."""

import json
import textwrap
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, TypeVar

import click

from punctual.cli import completion, meanings, output, param_types, parsing, repetitions, times
from punctual.cli.connection import Api
from punctual.cli.errors import clean, clean_json
from punctual.cli.terminal import cells, screen, task_views
from punctual.errors import Misconfigured
from punctual.types import Json

Function = TypeVar("Function", bound=Callable[..., Any])
View = Callable[[Any], None]
LIMIT = 50


@dataclass
class Console:
    """Options and output of one call of the command line."""

    url: str
    as_json: bool = False
    key: str | None = field(default=None, repr=False)
    is_joined: bool = False
    """Whether the command runs in the folder of a joined machine, without the address of a server."""

    @cached_property
    def api(self) -> Api:
        if self.is_joined:
            raise Misconfigured(
                "this is a joined machine, which has no API. Run this command on its server, or set PUNCTUAL_URL and"
                " PUNCTUAL_KEY"
            )
        return Api(self.url or None, self.key)  # `Command` rejects an empty address unless it only reads

    def close(self) -> None:
        if "api" in vars(self):
            self.api.close()

    @property
    def is_for_people(self) -> bool:
        """Whether the output goes to a terminal. Otherwise it must keep the format that programs read."""
        return not self.as_json and screen.is_terminal()

    def many(
        self, items: Iterable[Json], columns: Mapping[str, output.Column], for_people: cells.Columns | None = None
    ) -> None:
        """Print a list as a table or a JSON array. A terminal may have its own columns."""
        if self.as_json:
            self.json(list(items))
        elif self.is_for_people:
            screen.table(list(items), for_people or columns)
        else:
            click.echo(output.table(items, columns))

    def tables(self, *parts: tuple[Sequence[Json], Mapping[str, output.Column]]) -> None:
        """Print several tables with empty lines between them. A terminal leaves out those without rows."""
        shown = [part for part in parts if part[0] or not self.is_for_people]
        for position, (items, columns) in enumerate(shown or parts[:1]):
            if position:
                click.echo()
            self.many(items, columns)

    def page(
        self,
        path: str,
        query: Json,
        columns: Mapping[str, output.Column],
        limit: int | None,
        for_people: cells.Columns | None = None,
    ) -> None:
        """Print a list of the API, and report if there are more items."""
        self.first(lambda count: self.api.items(path, query, limit=count), columns, limit, for_people)

    def first(
        self,
        read: Callable[[int | None], Iterable[Json]],
        columns: Mapping[str, output.Column],
        limit: int | None,
        for_people: cells.Columns | None = None,
    ) -> None:
        """Print the items that `read` returns for a limit. Report if the default limit has cut the list off."""
        items = list(read(LIMIT + 1 if limit == LIMIT else limit))
        self.many(items[:limit], columns, for_people)
        if limit and len(items) > limit:
            self.say(f"{limit} of more than {limit}. --all lists all of them.")

    def one(self, item: Any, for_people: View = screen.item) -> None:
        """Print the fields of an item, or its JSON. On a terminal, `for_people` prints it."""
        if self.as_json:
            self.json(item)
        elif self.is_for_people:
            for_people(item)
        else:
            click.echo(output.fields(item))

    def done(self, item: Any, message: str) -> None:
        """Print a changed item. A terminal shows only the message."""
        self.one(item, lambda _: screen.done(message))

    def changed_task(self, verb: str, fields: Collection[str] = ()) -> View:
        """Return the view that confirms a change, such as "Paused task", and shows when the task runs next."""

        def show(task: Json) -> None:
            if "schedule" in fields:
                task = self.api.with_schedule_in_words(task)
            task_views.changed(verb, self.api.with_next_slot(task), fields)

        return show

    def saved(self, task: Mapping[str, Any], for_people: View = screen.item) -> None:
        """Print a task that was saved, and the server's warnings about it."""
        without_warnings = {name: value for name, value in task.items() if name != "warnings"}
        self.one(task if self.as_json else without_warnings, for_people)
        self.warn(task.get("warnings", ()))

    def warn(self, warnings: Iterable[str]) -> None:
        for warning in warnings:
            self.say(f"warning: {warning}")

    def note_utc(self, schedule: Json, typed_zone: str | None) -> None:
        """Print a note on a terminal if a schedule uses UTC only because no zone was typed."""
        if self.is_for_people and not typed_zone and schedule.get("timezone") == "UTC" and (note := times.utc_note()):
            self.say(note)

    def json(self, value: Any) -> None:
        click.echo(clean_json(json.dumps(value, ensure_ascii=False, indent=2)))

    def say(self, text: str) -> None:
        """Print a message for people on standard error."""
        click.echo(clean(text), err=True)


AFTER_DASHES = "punctual.after_dashes"
"""The key in the context of the words that follow `--`."""

pass_console = click.make_pass_decorator(Console)


class Command(parsing.Command):
    """A command with the option --json, completion of names, and --timezone if it accepts or `shows_times`.

    `sections` are further headings of the help, each with the names of its options. `examples` are lines for a shell,
    with which the help ends.
    """

    def __init__(
        self,
        *args: Any,
        shows_times: bool = False,
        sections: Mapping[str, Collection[str]] | None = None,
        examples: str = "",
        **options: Any,
    ) -> None:
        super().__init__(*args, **options)
        self.sections = sections or {}
        self.examples = examples.strip()
        for param in self.params:
            param.type = completion.TYPES.get(param.name or "", param.type)
        reads_times = any(isinstance(param.type, param_types.Time) for param in self.params)
        may_ask = any(isinstance(param.type, param_types.RelativeTime) for param in self.params)
        names = {param.name for param in self.params}
        # a change that accepts --yes must also offer a dry run
        if may_ask and "yes" not in names and (self.only_reads or "dry_run" in names):
            self.params.append(meanings.option())
        if (shows_times or reads_times) and "timezone" not in names:
            self.params.append(times.option())
        self.params.append(json_option())

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        typed, _, _ = self.make_parser(ctx).parse_args(list(args))
        # click converts the options in their typed order, so a time may come before these flags
        console = ctx.find_object(Console)
        has_flag = typed.get("yes") is True or typed.get("json") is True
        lacks_yes = all(param.name != "yes" for param in self.params)  # a script could not turn the question off
        ctx.meta[meanings.NEVER_ASKS] = has_flag or lacks_yes or (console is not None and console.as_json)
        ctx.meta[AFTER_DASHES] = args[args.index("--") + 1 :] if "--" in args else []
        return super().parse_args(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        headings = {name: heading for heading, names in self.sections.items() for name in names}
        rows: dict[str, list[tuple[str, str]]] = {heading: [] for heading in ("Options", *self.sections)}
        for param in self.get_params(ctx):
            if isinstance(param, click.Option) and (row := param.get_help_record(ctx)):
                rows[headings.get(param.name or "", "Options")].append(row)
        for heading, section in rows.items():
            with formatter.section(heading):
                formatter.write_dl(section)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_epilog(ctx, formatter)
        if self.examples:
            with formatter.section("Examples"):
                formatter.write(textwrap.indent(f"{self.examples}\n", "  "))  # a wrapped line could not be pasted


class Group(repetitions.Checked, click.Group):
    """A group of commands with the option --json."""

    command_class = Command
    group_class = type


def json_option() -> click.Option:
    return click.Option(["--json"], is_flag=True, expose_value=False, callback=_as_json, help="Print JSON.")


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
