"""The backup that a local server makes before it migrates the database of an earlier release."""

from collections.abc import Callable
from pathlib import Path

import psycopg

from app.db import schema
from deploy.server.backups import backup
from deploy.server.folder import data_folder
from deploy.server.supervisor import StartError


def back_up_if_outdated(url: str, data: Path, report: Callable[[str], None], shard: int = 0) -> None:
    """Back up a database that needs a migration. Raise StartError if that fails, so that it is not migrated."""
    revision = _stored_revision(url)
    if revision is None or revision >= max(schema.recorded()):
        return
    # One name for each revision, because a service whose migration fails starts again and again. `--keep` spares it.
    path = (
        backup.folder_of(data.resolve() / data_folder.BACKUPS, shard) / f"punctual-before-upgrade-from-{revision}.dump"
    )
    report(f"backing up the database before its upgrade: {path}")
    try:
        backup.make_backup(url, path.parent, name=path.name)
    except (StartError, OSError) as exc:
        raise StartError(
            f"the database was not upgraded, because its backup failed: {str(exc).rstrip('.')}. Correct this and start"
            " again. If you set DATABASE_URL, you can instead take your own backup and run `punctual migrate`"
        ) from None


def _stored_revision(url: str) -> str | None:
    """Return None for a new database. Also return it without a connection, which the migration then reports."""
    conninfo, env = backup.connection_options(url)
    try:
        # not `backup.connection`, which rejects poolers that work well for a database that needs no upgrade
        with psycopg.connect(conninfo, password=env.get("PGPASSWORD"), connect_timeout=10) as connection:
            return schema.revision(connection.execute)
    except (psycopg.OperationalError, psycopg.errors.InsufficientPrivilege):
        return None
