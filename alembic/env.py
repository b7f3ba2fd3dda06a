"""Migrate the database, or all shards. Only one process migrates at a time, and other programs can keep using them."""

import logging
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

import psycopg
from sqlalchemy import URL, Connection, NullPool, create_engine, make_url
from sqlalchemy.exc import DBAPIError

from alembic import context
from app import db, models, settings
from app.db import (
    blockers,
    connections,
    migration_checks,
    migration_locks,
    ownership,
    placeholder_texts,
    revision_0014,
    schema,
    shards,
)
from app.monitoring import nodes, releases

SETTINGS = {
    "application_name": blockers.APPLICATION_NAME,
    "lock_timeout": migration_locks.LOCK_TIMEOUT,
    "statement_timeout": "0",
}

log = logging.getLogger(__name__)  # Alembic's own log lines are not shown


def is_ours(name: str | None, kind: str, _parents: object) -> bool:
    """Exclude the tables of other apps, and partitions, which the chore `make_partitions` manages."""
    return kind != "table" or name in models.Base.metadata.tables


def main() -> None:
    if url := context.config.attributes.get("url"):
        run_command(make_url(url))
        return
    urls = [url.get_secret_value() for url in settings.load().database_urls]
    run_command(make_url(urls[0]), further_shards=urls[1:])
    if context.get_context().opts["fn"].__name__ == "upgrade":
        upgrade_shards(urls)


def upgrade_shards(urls: list[str]) -> None:
    """Migrate the further shards, and then give their views the new columns."""
    with connect(make_url(urls[0])) as first:
        first.autocommit = True
        count, is_ours = shards.read_membership(first).shards, schema.revision(first.execute) in schema.recorded()
    if count > len(urls):
        raise SystemExit(f"punctual: PUNCTUAL_SHARD_URLS: there are {count} shards, not {len(urls)}. List all of them")
    for url in urls[1:count]:
        run_command(make_url(url))
    if count < len(urls):
        log.warning("%d of the databases are no shards yet. Run `punctual shards split`", len(urls) - count)
    if count > 1 and is_ours:  # a newer release may need further views
        from deploy.server.backups import members  # noqa: PLC0415
        from deploy.server.shards import addresses  # noqa: PLC0415
        from deploy.server.supervisor import StartError  # noqa: PLC0415 - a single database needs none of these

        try:
            listed = addresses.Addresses.read(urls[0], os.environ)
            members.update_links(replace(listed, urls=listed.urls[:count], link_urls=listed.link_urls[:count]))
        except StartError as exc:
            raise SystemExit(f"punctual: {exc}") from None


def run_command(url: URL, further_shards: Sequence[str] = ()) -> None:
    started = time.monotonic()
    with errors_in_one_line(), connect(url) as lock:
        take_turns(lock, started + migration_locks.TIMEOUT)
        engine = create_engine(url, poolclass=NullPool, creator=lambda: connect(url))
        with engine.connect() as connection, blockers.Watcher(lambda: connect(url)) as watcher:
            locks = migration_locks.Locks(connection, watcher)
            locks.retry(lambda: run_alembic(locks, further_shards), started)


def connect(url: URL) -> connections.Connection:
    """Connect, or end with one line."""
    _, from_url = url.get_dialect()().create_connect_args(url)
    parameters: dict[str, Any] = {"connect_timeout": 10, **from_url, "target_session_attrs": db.PRIMARY}
    try:
        connection = connections.Connection.connect(**parameters)
    except psycopg.OperationalError as exc:
        raise SystemExit(f"punctual: cannot connect to PostgreSQL: {connections.reason(exc)}") from None
    connection.configure(SETTINGS)
    connection.wraps_statements = False  # CREATE INDEX CONCURRENTLY cannot run in a transaction
    if problem := schema.search_path_problem(connection.execute):
        connection.close()
        raise SystemExit(f"punctual: {problem}")
    connection.commit()
    return connection


def take_turns(lock: connections.Connection, end: float) -> None:
    """Wait until no other process is migrating.

    It polls, because a waiting statement would block the other process if that creates an index concurrently.
    """
    lock.autocommit = True
    if db.try_hold(lock, db.Lock.MIGRATE):
        return
    log.warning("waiting for another process that is migrating this database")
    while not db.try_hold(lock, db.Lock.MIGRATE):
        if time.monotonic() > end:
            raise SystemExit("punctual: another process is still migrating this database. Try again after its end")
        time.sleep(migration_locks.RETRY_DELAY)


def run_alembic(locks: migration_locks.Locks, further_shards: Sequence[str]) -> None:
    configure(locks)
    if context.get_context().opts["fn"].__name__ == "upgrade":
        upgrade(locks, further_shards)
    elif schema.revision(locks.connection.exec_driver_sql) == revision_0014.REVISION:
        raise SystemExit("punctual: this database has revision 0014. Run `alembic upgrade head` first")
    else:
        run_scripts(locks)


@contextmanager
def errors_in_one_line() -> Iterator[None]:
    """End without a traceback if the operator can remove the cause."""
    try:
        yield
    except (DBAPIError, psycopg.Error) as exc:
        cause = getattr(exc, "orig", exc)
        if isinstance(cause, psycopg.errors.DuplicateTable | psycopg.errors.DuplicateFunction):
            advice = "If it belongs to another app, give Punctual its own database"
        elif isinstance(cause, psycopg.errors.InsufficientPrivilege):
            advice = "Migrate as the owner of Punctual's tables"
        elif isinstance(cause, psycopg.OperationalError):
            advice = "Correct this, then migrate again"
        else:
            raise
        reason = cause.diag.message_primary or connections.reason(cause)
        raise SystemExit(f"punctual: cannot migrate: {reason}. {advice}") from None


def upgrade(locks: migration_locks.Locks, further_shards: Sequence[str]) -> None:
    """Run the remaining migrations. Check the schema before and afterwards."""
    connection = locks.connection
    if refusal := migration_checks.find_refusal(connection.exec_driver_sql, target_revision()):
        raise SystemExit(f"punctual: cannot migrate: {refusal}")
    revision = schema.revision(connection.exec_driver_sql)
    if revision is not None and revision > str(context.get_head_revision()):
        log.warning("not migrating: revision %s of this database belongs to a newer release", revision)
        return  # after an upgrade, the previous release can be used again with the new schema
    if revision is not None and revision < "0100":
        upgrade_0014(locks, revision)
    missing_tables = []
    if revision in schema.recorded():
        missing_tables = ownership.missing_tables(connection.exec_driver_sql, revision)
    check_schema(connection, without=missing_tables)
    refuse_old_processes(connection, further_shards)
    for table in missing_tables:
        ownership.create_table(connection.exec_driver_sql, str(revision), table)
        connection.commit()
        log.warning("created the missing table %s", table)
    schema.adopt_revision(connection.exec_driver_sql)
    run_scripts(locks)
    check_schema(connection)


def target_revision() -> str | None:
    """Return the revision that the command names, or None if it is relative or not recorded."""
    target = context.get_context().opts["destination_rev"]
    return str(target) if target in schema.recorded() else None


def refuse_old_processes(connection: Connection, further_shards: Sequence[str]) -> None:
    """End with one line if a beat or worker of any shard is too old to run beside this release."""
    names = set(nodes.too_old(connection.exec_driver_sql))
    for url in further_shards:
        # a shard that is unavailable or damaged is reported by its own migration
        with suppress(SystemExit, psycopg.Error), connect(make_url(url)) as shard:
            names.update(nodes.too_old(shard.execute))
    if names:
        previous = "{}.{}".format(*releases.PREVIOUS)
        raise SystemExit(
            f"punctual: these processes are older than {previous}, and cannot run beside this release:"
            f" {', '.join(sorted(names))}. Stop all old processes, wait {nodes.MAX_SILENCE.seconds} s, and migrate"
            f" again. To avoid that pause, upgrade one release at a time"
        )


def upgrade_0014(locks: migration_locks.Locks, revision: str) -> None:
    connection = locks.connection
    if revision != revision_0014.REVISION:
        raise SystemExit(
            f"punctual: revision {revision} of this database belongs to no release."
            " If it is older than 0014, migrate it with release 0.1.0 (commit 46810f7) first"
        )
    check_schema(connection)
    if revision_0014.is_in_use(connection.exec_driver_sql):
        raise SystemExit("punctual: processes of revision 0014 are running. Stop all of them, then migrate again")
    with locks.watcher.watching():
        revision_0014.upgrade(connection.connection.driver_connection)
    connection.commit()
    locks.end_revision()
    log.warning("migrated revision 0014: %s", revision_0014.NOTE)


def check_schema(connection: Connection, without: Sequence[str] = ()) -> None:
    """End with one line if the schema differs from its revision."""
    revision = schema.revision(connection.exec_driver_sql)
    if revision in schema.recorded() and (message := schema.mismatch(connection.exec_driver_sql, revision, without)):
        raise SystemExit(f"punctual: {message}")


def run_scripts(locks: migration_locks.Locks) -> None:
    """Let Alembic do its work, each migration in a separate transaction."""
    configure(locks)
    with context.begin_transaction():
        context.run_migrations()


def configure(locks: migration_locks.Locks) -> None:
    connection = locks.connection
    table = schema.version_table(connection.exec_driver_sql) or schema.VERSION_TABLE
    connection.commit()  # Alembic would not commit a transaction that it has not begun
    context.configure(
        connection=connection,
        version_table=table,
        target_metadata=models.Base.metadata,
        include_name=is_ours,
        compare_type=True,
        transaction_per_migration=True,
        on_version_apply=(keep_texts, locks.end_revision),
    )


def keep_texts(ctx: Any, step: Any, **_: Any) -> None:
    """Escape the texts that a revision turns into placeholders. Alembic calls this in the revision's transaction."""
    names = placeholder_texts.NEW_NAMES.get(step.up_revision_id)
    if names and step.is_upgrade and step.is_migration:
        placeholder_texts.escape_stored(ctx.connection.connection.driver_connection, names)


main()
