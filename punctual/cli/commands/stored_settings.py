"""`punctual secrets` and `punctual channels`. Lists use the API; changes need the server on this machine."""

from collections.abc import Sequence
from typing import Any

import click
from click.core import ParameterSource

from punctual.cli import local_server, output
from punctual.cli.commands import server
from punctual.cli.console import Command, Console, Group, json_option, pass_console

SECRETS: dict[str, output.Column] = {"secret": "name", "hosts": "hosts", "shell": "shell"}
CHANNELS: dict[str, output.Column] = {"channel": "name", "default": "default"}


class LocalCommand(Command):
    """A command that the server's code executes. It takes a name, but never a value, and prints no JSON."""

    allow_extra_args = True  # click's own error would repeat them, and they are probably the secret

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.params = [param for param in self.params if param.name != "json"]
        self.params.append(click.Option(["--data"], metavar="PATH", help="Data folder of `punctual server`."))

    def invoke(self, ctx: click.Context) -> Any:
        if ctx.args or "=" in ctx.params["name"]:
            ctx.fail("Give only the name. `set` asks for the value, or reads it from standard input.")
        return super().invoke(ctx)


def _change(kind: str, action: str, name: str, data: str | None, options: Sequence[str] = ()) -> None:
    root = click.get_current_context().find_root()
    arguments = list(options)
    if data:
        arguments.append(f"--data={data}")
    elif root.get_parameter_source("url") != ParameterSource.DEFAULT:
        arguments.append(f"--url={root.params['url']}")
    server.launch("store", [*arguments, "--", kind, action, name], typed=f"{kind} {action}")


@click.group(cls=Group, invoke_without_command=True, params=[json_option()])
@pass_console
def secrets(console: Console, /) -> None:
    """List the secrets that tasks can use, and who may receive them."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    if data := local_server.find_joined():
        options = ["--json"] if console.as_json else []
        server.launch("store", [f"--data={data}", *options, "secrets", "list"], typed="secrets")
    console.many(console.api.items("/secrets", {}, is_sized=False), SECRETS)


@secrets.command("set", cls=LocalCommand)
@click.argument("name")
@click.option(
    "--host",
    "hosts",
    metavar="HOST",
    multiple=True,
    help="A host that may receive it, or `shell` for programs. Can be repeated. Default: its current hosts.",
)
def set_secret(name: str, hosts: tuple[str, ...], data: str | None) -> None:
    """Store a secret for the server on this machine, and reload the server.

    It asks for the value, or reads it from standard input.
    """
    _change("secrets", "set", name, data, [f"--host={host}" for host in hosts])


@secrets.command("unset", cls=LocalCommand)
@click.argument("name")
def unset_secret(name: str, data: str | None) -> None:
    """Remove a secret from the server on this machine, and reload the server."""
    _change("secrets", "unset", name, data)


@click.group(cls=Group, invoke_without_command=True, params=[json_option()])
@pass_console
def channels(console: Console, /) -> None:
    """List the channels for notifications, and which are default contacts."""
    if click.get_current_context().invoked_subcommand is None:
        answer = console.api.get("/notifications")
        defaults = answer["default_contacts"]
        console.many(
            ({"name": name, "default": f"channel {name}" in defaults} for name in answer["channels"]), CHANNELS
        )


@channels.command("set", cls=LocalCommand)
@click.argument("name")
@click.option(
    "--default/--no-default",
    "is_default",
    default=None,
    help="Whether tasks without their own contacts notify it. A new channel is a default if there is no other one.",
)
def set_channel(name: str, data: str | None, *, is_default: bool | None) -> None:
    """Store a channel for the server on this machine, reload the server, and send a test.

    It asks for the URL, or reads it from standard input. It exits with 3 if the test is not delivered.
    """
    options = []
    if is_default is not None:
        options.append("--default" if is_default else "--no-default")
    _change("channels", "set", name, data, options)


@channels.command("unset", cls=LocalCommand)
@click.argument("name")
def unset_channel(name: str, data: str | None) -> None:
    """Remove a channel from the server on this machine, and reload the server."""
    _change("channels", "unset", name, data)
