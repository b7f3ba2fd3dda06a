"""`punctual secrets`, `channels` and `projects`. Changes need the server on this machine."""

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from punctual.cli import local_server, output
from punctual.cli.commands import server
from punctual.cli.console import Command, Console, Group, json_option, pass_console

SECRETS: dict[str, output.Column] = {"secret": "name", "hosts": "hosts", "shell": "shell"}
CHANNELS: dict[str, output.Column] = {"channel": "name", "default": "default"}


def _data_option() -> click.Option:
    return click.Option(["--data"], metavar="PATH", help="Data folder of `punctual server`.")


class LocalCommand(Command):
    """A command that the server's code executes. It takes a name, but never a value, and prints no JSON."""

    allow_extra_args = True  # click's own error would repeat them, and they are probably the secret

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.params = [param for param in self.params if param.name != "json"]
        self.params.append(_data_option())

    def invoke(self, ctx: click.Context) -> Any:
        if ctx.args or "=" in ctx.params["name"]:
            if "patterns" in ctx.params:
                ctx.fail(
                    "Give only the name. Repeat --allow for each pattern, and quote a * and a --python with spaces."
                )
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


@click.group(cls=Group, invoke_without_command=True, params=[json_option(), _data_option()])
@pass_console
def projects(console: Console, /, data: str | None) -> None:
    """List the projects of the server on this machine."""
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        _change("projects", "list", "", data, ["--json"] if console.as_json else [])
    elif data:
        context.fail(f"Put --data after `{context.invoked_subcommand} NAME`.")


@projects.command("set", cls=LocalCommand)
@click.argument("name")
@click.option("--dir", "folder", metavar="FOLDER", default=".", help="Its folder. Default: the current one.")
@click.option("--python", metavar="COMMAND", help="Its Python, such as `uv run python`. Default: .venv/bin/python.")
@click.option("--env-file", metavar="FILE", help="A file with its variables, such as .env. Each run reads it.")
@click.option(
    "--allow",
    "patterns",
    metavar="PATTERN",
    multiple=True,
    required=True,
    help="Functions that every editor may call: MODULE:NAME, MODULE:* or manage.py:COMMAND. Can be repeated.",
)
def set_project(name: str, data: str | None, folder: str, patterns: tuple[str, ...], **paths: str | None) -> None:
    """Store a project for the server on this machine, and reload the server.

    It replaces the whole project of that name. Paths are relative to the project's folder.
    """
    project = {"dir": _with_links(folder), "allow": list(dict.fromkeys(patterns))}
    given = {option: path for option, path in paths.items() if path}
    _change("projects", "set", name, data, [f"--project={json.dumps(project | given)}"])


def _with_links(folder: str) -> str:
    """Return an absolute path as the shell shows it, because a deploy may switch one of its links."""
    shown = Path(os.path.normpath(Path(os.environ.get("PWD", ""), folder)))
    with suppress(OSError):
        if shown.is_absolute() and shown.samefile(folder):
            return str(shown)
    return str(Path(folder).absolute())


@projects.command("unset", cls=LocalCommand)
@click.argument("name")
def unset_project(name: str, data: str | None) -> None:
    """Remove a project from the server on this machine, and reload the server."""
    _change("projects", "unset", name, data)
