"""Entry point of `punctual` and `script/punctual`."""

import importlib
from typing import Any

import click

from punctual.cli import errors
from punctual.cli.console import Console
from punctual.errors import PunctualError

DEFAULT_URL = "http://127.0.0.1:8000"

COMMANDS = {
    "apply": "apply",
    "audit": "audit",
    "cluster": "status",
    "export": "import_export",
    "forecast": "forecast",
    "import": "import_export",
    "incidents": "status",
    "keys": "keys",
    "limits": "limits",
    "notifications": "notifications",
    "preview": "status",
    "runs": "runs",
    "secrets": "status",
    "stats": "status",
    "targets": "status",
    "tasks": "tasks",
    **dict.fromkeys(("server", "web", "beat", "worker", "flower", "migrate", "backup", "restore", "buckets"), "server"),
}
"""The module of each command. Only the module of the called command is imported, so that it starts quickly."""


class Main(click.Group):
    """Finds commands in COMMANDS, and prints errors of the client as one line."""

    def list_commands(self, _ctx: click.Context) -> list[str]:
        return sorted(COMMANDS)

    def get_command(self, _ctx: click.Context, name: str) -> click.Command | None:
        if name not in COMMANDS:
            return None
        module = importlib.import_module(f"punctual.cli.{COMMANDS[name]}")
        command: click.Command = getattr(module, "import_" if name == "import" else name)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except PunctualError as exc:
            click.echo(f"punctual: {errors.clean(str(exc))}", err=True)
            ctx.exit(errors.exit_code(exc))


def _print_version(ctx: click.Context, _option: click.Parameter, is_given: object) -> None:
    if is_given:
        click.echo(f"punctual {importlib.import_module('punctual.cli.version').read()}")
        ctx.exit()


@click.group(cls=Main, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--url",
    envvar="PUNCTUAL_URL",
    default=DEFAULT_URL,
    show_default=True,
    help="Address of the server. You can also set PUNCTUAL_URL.",
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_print_version, help="Show the version."
)
@click.pass_context
def main(ctx: click.Context, url: str) -> None:
    """Manage a Punctual server. Set PUNCTUAL_KEY to the API key, or PUNCTUAL_KEY_FILE to a file with it.

    Exit code 1: the server rejected the request, or the input is invalid. 2: the server is unreachable, or the command
    is called incorrectly. 3: a run that --wait waited for has not succeeded.
    """
    ctx.obj = Console(url=url)
    ctx.call_on_close(ctx.obj.close)


if __name__ == "__main__":
    main(prog_name="punctual")
