"""`punctual notifications`: list channels and deliveries, and send a test."""

import time
from collections.abc import Iterable

import click

from punctual.cli import output
from punctual.cli.console import Console, Group, pass_console
from punctual.client import Client
from punctual.types import Delivery, Json

COLUMNS: dict[str, output.Column] = {"contact": "contact", "state": "state", "error": "error"}

TEST_TIMEOUT = 180.0
"""Seconds to wait for all deliveries of a test."""


@click.group(cls=Group)
def notifications() -> None:
    """Check that notifications arrive."""


@notifications.command("list", only_reads=True)
@pass_console
def index(console: Console, /) -> None:
    """List recent deliveries, newest first."""
    console.many(console.api.get("/notifications")["items"], {"created": "created_at", "type": "type", **COLUMNS})


@notifications.command(only_reads=True)
@pass_console
def contacts(console: Console, /) -> None:
    """Show the channels and the default contacts."""
    answer = console.api.get("/notifications")
    console.one({name: answer[name] for name in ("channels", "default_contacts")})


@notifications.command("test")
@click.option("--channel", "channels", metavar="NAME", multiple=True, help="Test only this channel. Can be repeated.")
@click.option("--task", metavar="TASK", help="Test the contacts of the task with this ID or name.")
@pass_console
def send_test(console: Console, /, channels: tuple[str, ...], task: str | None) -> None:
    """Send a test to the default contacts and wait. Exit with 3 unless all of them accept it."""
    deliveries = [
        delivery
        for channel in channels or (None,)
        for delivery in console.api.send_test_notification(channel=channel, task=task)
    ]
    outcomes = wait_for(console.api, deliveries)
    console.many(outcomes, COLUMNS)
    if any(outcome["state"] != "delivered" for outcome in outcomes):
        click.get_current_context().exit(3)


def wait_for(client: Client, deliveries: Iterable[Delivery]) -> list[Json]:
    """Return the deliveries of a test with their state and error, once they have ended or TEST_TIMEOUT has passed."""
    deadline, outcomes = time.monotonic() + TEST_TIMEOUT, []
    for delivery in deliveries:
        run = client.wait_for_run(delivery["run_id"], deadline - time.monotonic())
        if run["state"] == "succeeded":
            state = "delivered"
        elif run["finished_at"]:
            state = run["state"]
        else:
            state = "sending"
        outcomes.append({**delivery, "state": state, "error": (run["error"] or {}).get("message")})
    return outcomes
