"""`punctual audit`: list and verify the audit log."""

import time
from dataclasses import asdict
from datetime import UTC, datetime

import click

from punctual._http import is_id
from punctual.cli import output, param_types
from punctual.cli.commands import audit_chain
from punctual.cli.console import Console, Group, limited, pass_console
from punctual.cli.errors import CliError
from punctual.cli.terminal.cells import Column

SEAL_TIMEOUT = 2.0
"""Seconds after which an entry must be in the chain."""

MAX_ATTEMPTS = 3

COLUMNS: dict[str, output.Column] = {
    "at": "at",
    "who": lambda entry: entry["actor_name"] or entry["actor"],
    "via": "via",
    "action": "action",
    "subject": "subject",
    "name": lambda entry: entry["subject_name"] or entry["subject_id"],
    "position": "position",
}
COLUMNS_FOR_PEOPLE = {
    **{name: COLUMNS[name] for name in ("at", "who", "action", "subject")},
    "id": Column("subject_id"),
    "name": Column("subject_name", "cut middle"),
    "via": Column("via", is_optional=True),
    "position": Column("position", is_optional=True),
}


@click.group(cls=Group)
def audit() -> None:
    """Read the audit log (administrators only)."""


@audit.command("list", only_reads=True)
@click.option("--actor", help="Only changes by this actor: the ID of a key or person, `admin` or `celery`.")
@click.option("--action", help="Only this kind of change, such as create, change or delete.")
@click.option(
    "--subject",
    type=click.Choice(["task", "run", "key", "limit", "calendar"]),
    help="Only changes of this kind of object.",
)
@click.option("--subject-id", metavar="ID", help="Only changes of this task, run, key, limit or calendar.")
@click.option("--since", type=param_types.PAST_TIME, metavar="TIME", help="A time, or a duration ago such as 2h.")
@click.option(
    "--until", type=param_types.PAST_END, metavar="TIME", help="Latest change: a time, or a duration ago such as 2h."
)
@limited
@pass_console
def index(console: Console, /, limit: int | None, **filters: str | None) -> None:
    """List changes, newest first."""
    if filters["subject_id"] and filters["subject"] in {None, "task", "run"}:
        filters["subject_id"] = _subject_id(console, filters["subject_id"], filters["subject"])
    console.page("/audit", filters, COLUMNS, limit, COLUMNS_FOR_PEOPLE)


def _subject_id(console: Console, text: str, kind: str | None) -> str:
    """Complete the short ID of a task or run. Other texts stay, because the ID of a limit or calendar is its name."""
    match = None if is_id(text) else console.api.match(text, kind)
    return match["id"] if match else text


@audit.command(only_reads=True)
@pass_console
def verify(console: Console, /) -> None:
    """Verify the hash chain of all entries. Exit code 1 if it is broken."""
    verdict = _verify_with_retries(console)
    if console.as_json:
        console.json(asdict(verdict))
    else:
        if verdict.first > 1:
            click.echo(
                f"The log begins at position {verdict.first}. Older entries were deleted after their retention period."
            )
        # scripts may match this line, so only a terminal gets the singular
        valid = "1 entry is" if verdict.good == 1 and console.is_for_people else f"{verdict.good} entries are"
        unsealed = "1 is" if verdict.unsealed == 1 and console.is_for_people else f"{verdict.unsealed} are"
        click.echo(f"{valid} valid, {unsealed} not in the chain yet; last hash {verdict.head}")
    if verdict.broken:
        raise CliError(f"The chain is broken at position {verdict.broken.position}: {verdict.broken.reason}.")


def _verify_with_retries(console: Console, /) -> audit_chain.Verification:
    """Read and verify the log, and repeat this if the chain seems to be broken.

    An entry that joins the chain while the log is read can look like a gap, which the next attempt does not find.
    """
    for _ in range(MAX_ATTEMPTS - 1):
        verdict = audit_chain.check(console.api.items("/audit", {}), datetime.now(UTC))
        if not verdict.broken or not verdict.unsealed:
            return verdict
        time.sleep(SEAL_TIMEOUT)
    return audit_chain.check(console.api.items("/audit", {}), datetime.now(UTC))
