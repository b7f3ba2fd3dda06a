"""`punctual limits`: list, set and delete limits."""

import click

from punctual._http import segment
from punctual.cli import output
from punctual.cli.console import Console, Group, pass_console
from punctual.types import Json

COLUMNS: dict[str, output.Column] = {
    "name": "name",
    "concurrency": "concurrency",
    "per second": "per_second",
    "running": "running",
    "waiting": "waiting",
    "waiting since": "waiting_since",
    "paused until": "paused_until",
}


@click.group(cls=Group)
def limits() -> None:
    """Manage concurrency and rate limits."""


@limits.command("list", only_reads=True)
@pass_console
def index(console: Console, /) -> None:
    """List the limits with their running and waiting runs."""
    console.many(console.api.get("/limits")["items"], COLUMNS)


@limits.command("set")
@click.argument("name")
@click.option("--concurrency", type=click.IntRange(min=0), metavar="N", help="Maximum number of concurrent runs.")
@click.option("--per-second", type=click.FloatRange(min=0), metavar="N", help="Maximum number of starts per second.")
@pass_console
def put(console: Console, /, name: str, **options: float | None) -> None:
    """Create or change a limit. 0 removes a maximum."""
    current: Json = next((limit_ for limit_ in console.api.get("/limits")["items"] if limit_["name"] == name), {})
    limit = {field: current.get(field) if value is None else value or None for field, value in options.items()}
    console.one(console.api.put(f"/limits/{segment(name)}", limit))


@limits.command()
@click.argument("name")
@pass_console
def delete(console: Console, /, name: str) -> None:
    """Delete a limit. Its waiting runs start immediately."""
    console.api.delete(f"/limits/{segment(name)}")
    console.done({"name": name, "deleted": True}, f"Deleted limit {name}")
