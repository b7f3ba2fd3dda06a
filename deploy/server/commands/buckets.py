"""`punctual buckets` finds the databases of a running system, and starts `beat.buckets` with them."""

import os
import sys
from pathlib import Path
from typing import NoReturn

import click

from app import settings
from deploy import launcher
from deploy.server import locations
from deploy.server.folder import settings_file
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, command_line


def _embedded_urls(data: Path) -> dict[str, str]:
    """Return the URLs of the embedded servers that have data in this folder."""
    urls = embedded_stores.redis_urls(data)
    if (data / embedded_postgres.FOLDER).exists():
        urls["DATABASE_URL"] = embedded_postgres.database_url(data)
    return urls


@click.command("punctual buckets", cls=command_line.Command)
@click.argument("number", type=click.IntRange(1, settings.MAX_BUCKETS))
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of `punctual server`.")
def main(number: int, data: Path) -> NoReturn:
    """Spread the tasks over another number of buckets, while Punctual runs.

    NUMBER is the new value of PUNCTUAL_BUCKETS.
    """
    try:
        settings_file.load(data)
    except StartError as exc:
        raise click.UsageError(str(exc)) from None
    env = dict(os.environ)
    for name, url in _embedded_urls(data.resolve()).items():
        if not settings_file.is_set(name, env):
            env[name] = url
    if not settings_file.is_set("DATABASE_URL", env):
        raise click.UsageError(f"{data} has no database. Name the server's folder with --data, or set DATABASE_URL")
    os.execve(sys.executable, [*launcher.argv("move-tasks"), str(number)], env)  # noqa: S606
