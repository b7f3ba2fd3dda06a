"""`punctual buckets` finds the databases of a running system, and starts `beat.buckets` with them."""

import argparse
import os
import sys
from pathlib import Path

from app import settings
from deploy import launcher
from deploy.server import locations
from deploy.server.folder import settings_file
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError


def _embedded_urls(data: Path) -> dict[str, str]:
    """Return the URLs of the embedded servers that have data in this folder."""
    urls = embedded_stores.redis_urls(data)
    if (data / embedded_postgres.FOLDER).exists():
        urls["DATABASE_URL"] = embedded_postgres.database_url(data)
    return urls


def main() -> None:
    """Parse the command line and run the command."""
    parser = argparse.ArgumentParser(
        prog="punctual buckets", description="Spread the tasks over another number of buckets, while Punctual runs."
    )
    parser.add_argument("number", type=int, help="the new value of PUNCTUAL_BUCKETS")
    parser.add_argument("--data", type=locations.path, default=locations.DATA, help="data folder of `punctual server`")
    options = parser.parse_args()
    if not 1 <= options.number <= settings.MAX_BUCKETS:
        parser.error(f"the number must be between 1 and {settings.MAX_BUCKETS}")
    try:
        settings_file.load(options.data)
    except StartError as exc:
        parser.error(str(exc))
    env = dict(os.environ)
    for name, url in _embedded_urls(options.data.resolve()).items():
        if not settings_file.is_set(name, env):
            env[name] = url
    if not settings_file.is_set("DATABASE_URL", env):
        parser.error(f"{options.data} has no database. Name the server's folder with --data, or set DATABASE_URL")
    os.execve(sys.executable, [*launcher.argv("move-tasks"), str(options.number)], env)  # noqa: S606
