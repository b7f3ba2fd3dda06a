"""The base of the client's and the server's commands. It does not import the client, which takes long to load."""

from collections.abc import Collection, Mapping
from typing import Any

import click

from punctual.cli import repetitions
from punctual.text import blanks

BLANK_MESSAGE = f"{blanks.RULE} Is a variable not set? Nothing was changed."


class Command(repetitions.Checked):
    """A command that rejects blank values, because a variable that is not set must not widen a change.

    The exceptions are commands with `only_reads`, and the parameters that `may_be_empty` names.
    """

    def __init__(
        self, *args: Any, only_reads: bool = False, may_be_empty: Collection[str] = (), **options: Any
    ) -> None:
        super().__init__(*args, **options)
        self.only_reads, self.may_be_empty = only_reads, may_be_empty

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not self.only_reads and not ctx.resilient_parsing:
            typed, _, _ = self.make_parser(ctx).parse_args(list(args))
            self._reject_blanks(ctx, typed)
        return super().parse_args(ctx, args)

    def _reject_blanks(self, ctx: click.Context, typed: Mapping[str, Any]) -> None:
        """Check the values as they were typed, so that neither defaults nor conversions hide a blank one."""
        if ctx.find_root().params.get("url") == "":  # the client would fall back to another server
            raise click.BadParameter(BLANK_MESSAGE, ctx, param_hint="'--url'")
        for param in self.params:
            if param.name not in self.may_be_empty and _has_blank(param, typed.get(param.name or "")):
                raise click.BadParameter(BLANK_MESSAGE, ctx, param)


def _has_blank(param: click.Parameter, typed: object) -> bool:
    values = typed if isinstance(typed, list | tuple) else [typed]
    if param.name == "command":
        values = values[:1]  # a program may need a blank argument, as in `cut -d " "`
    is_blank = blanks.has_blank_key if param.type.name == "key:value" else blanks.is_blank
    return any(isinstance(value, str) and is_blank(value) for value in values)
