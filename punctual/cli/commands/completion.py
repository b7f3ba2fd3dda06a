"""`punctual completion`."""

import click
from click.shell_completion import get_completion_class

from punctual.cli.completion import VARIABLE


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]), metavar="SHELL")
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the script that completes commands, options, tasks and targets. SHELL is bash, zsh or fish.

    \b
    In ~/.bashrc:    `eval "$(punctual completion bash)"`
    In ~/.zshrc:     `eval "$(punctual completion zsh)"`
    In config.fish:  `punctual completion fish | source`
    """
    script_class = get_completion_class(shell)
    assert script_class
    click.echo(script_class(ctx.find_root().command, {}, "punctual", VARIABLE).source())
