"""Parses the arguments of the server's commands, and turns their errors into exit codes."""

import sys
from itertools import pairwise

import click

from deploy.server.supervisor import StartError
from punctual.cli import parsing


class Command(parsing.Command):
    """A command whose function returns its exit code."""

    allow_extra_args = True  # click's own error would repeat them, and they may be secret

    def __call__(self) -> int:
        """Run with `sys.argv`, and return the exit code.

        Click's own `main` would end with 1 after Ctrl-C, and the server's forks would inherit its current context.
        """
        assert self.callback
        ctx = click.Context(self, info_name=self.name, help_option_names=["-h", "--help"])
        try:
            with ctx:
                self.parse_args(ctx, sys.argv[1:])
            return int(self.callback(**ctx.params))
        except click.exceptions.Exit as end:  # after --help
            return end.exit_code
        except click.UsageError as exc:
            exc.ctx = ctx
            exc.show()
            return exc.exit_code
        except (StartError, OSError) as exc:  # OSError: another account's folder, or a full disk
            print(f"punctual: {exc}", file=sys.stderr)
            return 1
        except KeyboardInterrupt:
            return 130

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # click would read `--data $UNSET --dry-run` as a folder, and make the change
        flags = {each.opts[0] for each in self.params if isinstance(each, click.Option) and not each.is_flag}
        for word, following in pairwise(args):
            if word == "--":
                break
            if word in flags and following.startswith("-"):
                ctx.fail(f"Option {word!r} requires an argument. Is a variable not set?")
        if super().parse_args(ctx, args):
            ctx.fail("Got too many arguments.")
        return []
