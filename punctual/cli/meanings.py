"""Input with several meanings. A terminal asks, and a script gets the first meaning with a warning."""

import sys
import time
from collections.abc import Sequence
from typing import NamedTuple

import click

from punctual.cli import prompts
from punctual.cli.errors import CliError, clean

NEVER_ASKS = "punctual.never_asks"
"""The key in the context of whether --yes or --json was given, or the command has no --yes."""


class Meaning(NamedTuple):
    """One way to read an input."""

    words: str
    spelling: str
    """The options that have only this meaning."""
    value: str = ""
    is_mistake: bool = False
    """Whether the input must be typed again."""


def option() -> click.Option:
    """Return the option --yes for a command that asks nothing else."""
    return click.Option(["--yes"], is_flag=True, expose_value=False, help="Do not ask if a time has two meanings.")


def choose(ctx: click.Context, typed: str, meanings: Sequence[Meaning]) -> str:
    """Return the value of one meaning. A script gets the first."""
    if _may_ask(ctx):
        try:
            chosen = _ask(typed, meanings)
        except TimeoutError:
            click.echo(err=True)
            ctx.meta[NEVER_ASKS] = True  # a further question would only wait again
        else:
            if chosen.is_mistake:
                raise CliError(f"Nothing was changed. Repeat the command with {chosen.spelling}.")
            return chosen.value
    first, *others = meanings
    advice = " ".join(f"For {other.words}, write {other.spelling}." for other in others)
    click.echo(clean(f"warning: {typed} is read as {first.words}, like {first.spelling}. {advice}"), err=True)
    return first.value


def _ask(typed: str, meanings: Sequence[Meaning]) -> Meaning:
    by_number = {str(number): meaning for number, meaning in enumerate(meanings, 1)}
    click.echo(clean(f"{typed} can mean:"), err=True)
    for number, meaning in by_number.items():
        click.echo(clean(f"  {number}  {meaning.words}: {meaning.spelling}"), err=True)
    click.echo(f"Without an answer, the command continues with 1 after {prompts.TIMEOUT} s.", err=True)
    deadline = time.monotonic() + prompts.TIMEOUT
    while True:
        click.echo("Which number do you mean: ", nl=False, err=True)
        answer = prompts.read_line(deadline)
        if answer in by_number:
            return by_number[answer]
        click.echo(f"Enter a number from 1 to {len(meanings)}.", err=True)


def _may_ask(ctx: click.Context) -> bool:
    if ctx.meta.get(NEVER_ASKS):
        return False
    return prompts.may_ask() and sys.stderr is not None and sys.stderr.isatty()
