"""`punctual keys`: create, list and revoke API keys."""

import sys
from contextlib import redirect_stdout
from typing import Any
from urllib.parse import urlsplit

import click

from punctual._http import segment
from punctual.cli import output, param_types, times
from punctual.cli.console import Console, Group, pass_console
from punctual.cli.errors import CliError
from punctual.cli.terminal import screen
from punctual.cli.terminal.cells import Cell
from punctual.types import Json

ROLES = ("viewer", "operator", "editor", "admin")

COLUMNS: dict[str, output.Column] = {
    "id": "id",
    "name": "name",
    "role": "role",
    "queues": "queues",
    "labels": lambda key: [f"{name}:{value}" for name, value in (key.get("labels") or {}).items()],
    "max tasks": "max_tasks",
    "expires": "expires_at",
    "last used": "last_used_at",
    "revoked": "revoked_at",
}


@click.group(cls=Group)
def keys() -> None:
    """Manage API keys (administrators only)."""


@keys.command("list", only_reads=True, shows_times=True)
@pass_console
def index(console: Console, /) -> None:
    """List the keys without their secret part."""
    console.many(console.api.items("/keys", {}, is_sized=False), COLUMNS)


@keys.command()
@click.option("--name", required=True, help="Who or what uses the key. The audit log shows it.")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    required=True,
    help="What the key may do. Each role includes the ones before it.",
)
@click.option("--queue", "queues", multiple=True, help="Restrict the key to tasks of this queue. Can be repeated.")
@click.option(
    "--label",
    "labels",
    type=param_types.LABEL,
    multiple=True,
    metavar="KEY:VALUE",
    help="Restrict the key to tasks with this label. Can be repeated.",
)
@click.option(
    "--expires",
    "expires_at",
    type=param_types.FUTURE_TIME,
    metavar="TIME",
    help="A time, or a duration from now such as 30d.",
)
@click.option("--limit", metavar="NAME", help="The limit that all tasks of the key must use.")
@click.option("--max-tasks", type=click.IntRange(min=1), metavar="N", help="Maximum number of active and paused tasks.")
@pass_console
def create(console: Console, /, labels: tuple[tuple[str, str], ...], **options: Any) -> None:
    """Create a key. Only the key goes to standard output, everything else to standard error."""
    body = options | {"labels": dict(labels)}
    new_key = console.api.post("/keys", {name: value for name, value in body.items() if value}, is_repeatable=False)
    if not isinstance(new_key, dict) or "key" not in new_key:
        raise CliError(f"{console.api.server}: the response is not from Punctual's API")
    if console.as_json:
        console.json(new_key)
        return
    details = {name: value for name, value in new_key.items() if name != "key"}
    if console.is_for_people:
        with redirect_stdout(sys.stderr):
            _describe(console, details)
        console.say("Copy the key now. It will not be shown again:")
    else:
        click.echo(output.fields(details), err=True)
    click.echo(new_key["key"])


def _describe(console: Console, key: Json) -> None:
    folder = urlsplit(console.url).path.rstrip("/").removesuffix("/api/v1")
    screen.done("Created key", Cell(key["name"], "bold"), Cell(key["id"], "cyan"))
    screen.fields(
        {
            "Role": key["role"],
            "Only queues": key.get("queues"),
            "Only labels": output.value_of(COLUMNS["labels"], key),
            "Limit": key.get("limit"),
            "Max tasks": key.get("max_tasks"),
            "Expires": times.exact(key["expires_at"]) if key.get("expires_at") else "never",
            "Sign in at": f"{console.api.server}{folder}/sign-in",
            "For programs": "Set PUNCTUAL_KEY to the key.",
        }
    )
    screen.line()


@keys.command()
@click.argument("key_id", metavar="ID")
@pass_console
def revoke(console: Console, /, key_id: str) -> None:
    """Revoke a key."""
    console.api.delete(f"/keys/{segment(key_id)}")
    console.done({"id": key_id, "revoked": True}, f"Revoked key {key_id}")
