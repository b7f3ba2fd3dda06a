"""`script/restore` replaces Punctual's tables with those of a backup, migrates them, and prepares the start.

Changes after the backup are lost, so slots after it are fired again. Redis and the broker may still hold newer entries
and messages, which do no harm: see `PREPARATION`.
"""

import os
import sys
import tempfile
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import psycopg
from psycopg import sql

from app.db import connections, migration_checks, ownership, revision_0014, schema, shards
from app.runs import retention
from deploy.server import locations
from deploy.server.backups import backup, dumps, members, overdue
from deploy.server.folder import data_folder, machine_names, settings_file
from deploy.server.shards import links, references
from deploy.server.shards.addresses import Addresses
from deploy.server.supervisor import StartError, command_line, interrupts

PREPARATION = (
    # Redis may hold entries of a newer version than this database, so each entry is written again. The higher version
    # also invalidates ETags that clients received after the backup.
    "UPDATE tasks SET version = version + 1000, synced_version = 0",
    # The broker may or may not hold the messages of these runs. If it does, the run is claimed by the first message.
    "UPDATE runs SET state = 'pending' WHERE state = 'queued'",
    "UPDATE runs SET published_at = NULL WHERE state = 'pending'",
    # These rows describe the processes at the time of the backup. The runs that they were executing count as lost,
    # because their heartbeats are old.
    "DELETE FROM nodes",
)

DELETE_UNKNOWN_MACHINES = "DELETE FROM machines WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %s || name)"

# A pooler's connections outlive their clients, so they count only if they were just used, or if that is hidden from us.
COUNT_CONNECTIONS = """
    SELECT count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid() AND (
        application_name = 'punctual'
        OR application_name = %s AND coalesce(state <> 'idle' OR state_change > now() - interval '3 s', true)
    )
"""

MESSAGE = """\
Restored {file}. Before you start Punctual:
- Slots after the backup are fired according to each task's catch-up policy, even if they were executed already.
- Tasks that were deleted, paused or skipped after the backup are active again.
{keys}- The audit log ends there.
- If processes have their own database users, grant their rights again: deploy/permissions/postgresql.sql.
"""
KEYS_LINE = "- API keys that were revoked later are valid again, and keys that were created later are gone.\n"

NOT_MIGRATED = (
    "punctual: the backup is restored but not migrated. Run `alembic upgrade head`."
    " Nothing is held; for that, restore again with --force --hold."
)


def restore(url: str, file: Path, *, force: bool = False, keeps_machines: bool = False) -> None:
    """Restore a backup. Objects of other apps stay as they are. May raise StartError.

    The data is replaced in one transaction. Later migrations follow it, because they may need several.
    """
    with backup.connection(url) as connection:
        dump = dumps.Dump.open(file, connection.info.server_version // 10_000)
        revision = dump.revision()
        try:
            with connection.transaction():
                _replace(connection, dump, revision, force=force, keeps_machines=keeps_machines)
        except psycopg.Error as exc:
            if connection.broken:  # the commit may have arrived
                raise
            reason = " / ".join(filter(None, (exc.diag.message_primary, _advice(exc))))
            raise StartError(f"cannot restore, nothing was changed: {reason}") from None
    try:
        migrate(url)
    except BaseException:
        print(NOT_MIGRATED, file=sys.stderr)
        raise


def restore_shard(addresses: Addresses, saved: shards.Membership, file: Path, *, force: bool = False) -> list[str]:
    """Restore the backup of a shard, and link it with the others. Return warnings. May raise StartError."""
    shard = saved.number
    with members.connection(shard, addresses.urls[shard]) as connection:
        present = shards.read_membership(connection)
        if present.installation not in {None, saved.installation}:
            raise StartError("this backup belongs to another installation. Restore it into empty databases")
        if present.installation and present.number != shard:
            raise StartError(f"{shards.setting_of(shard)}: this database is shard {present.number}, not {shard}")
        links.check_setting(connection, addresses)
    restore(addresses.urls[shard], file, force=force)
    with members.connection(shard, addresses.urls[shard]) as connection:
        [(state,)] = connection.execute("SELECT state FROM shard_membership")
        links.update(connection, shards.read_membership(connection)._replace(state=state), addresses)
    try:
        with members.connect_all(addresses) as opened:
            members.note_followed(opened)
            warnings = [*map(str, references.find(opened[0].execute)), members.describe_lost_limits(opened[0])]
    except StartError as exc:
        return [f"Another shard is not ready: {exc}. Restore or start it, then run `punctual migrate`"]
    return list(filter(None, warnings))


def copy(source_url: str, url: str) -> None:
    """Copy an unused database to an empty one. May raise StartError."""
    with tempfile.TemporaryDirectory() as folder, backup.connection(url) as connection:
        file = backup.make_backup(source_url, Path(folder), is_copy=True)
        dump = dumps.Dump.open(file, connection.info.server_version // 10_000)
        with connection.transaction():
            _load(connection, dump, dump.revision())


def migrate(url: str, revision: str = "head") -> None:
    """Migrate a database in this process. It needs none of the other settings."""
    from alembic.config import Config  # noqa: PLC0415 - each process of a server would keep its 8 MB

    from alembic import command  # noqa: PLC0415

    config = Config(attributes={"url": url})
    config.set_main_option("script_location", str(schema.FOLDER).replace("%", "%%"))
    command.upgrade(config, revision)


def _replace(
    connection: psycopg.Connection[Any], dump: dumps.Dump, revision: str, *, force: bool, keeps_machines: bool
) -> None:
    present = schema.revision(connection.execute)
    _check_replaceable(connection, present, force=force)
    links.drop(connection)
    if present:
        _drop(connection, present)
    if refusal := migration_checks.check_load(connection.execute, revision, was_in_use=present is not None):
        raise StartError(f"cannot restore: {refusal}")
    _load(connection, dump, revision)
    missing_tables = ownership.missing_tables(connection.execute, revision)  # the migration creates them
    if message := schema.mismatch(connection.execute, revision, without=missing_tables):
        if present:
            raise StartError(f"nothing was changed, because in this backup {message}")
        # nothing is lost in an empty database, and the operator can repair the schema there
        with suppress(psycopg.ProgrammingError), connection.transaction():
            _prepare_for_start(connection, keeps_machines=keeps_machines)
        return
    if revision == revision_0014.REVISION:
        revision_0014.upgrade(connection)
    _prepare_for_start(connection, keeps_machines=keeps_machines)


def _load(connection: psycopg.Connection[Any], dump: dumps.Dump, revision: str) -> None:
    objects = schema.recorded()[revision]
    dump.load(connection, objects)
    connection.execute(schema.CREATE_VERSION_TABLE)
    connection.execute("INSERT INTO punctual_version VALUES (%s) ON CONFLICT DO NOTHING", [revision])
    for signature in schema.names(objects, "function"):
        # PostgreSQL lets everybody call a new function, and these run with their owner's rights
        if connection.execute(
            "SELECT 1 FROM pg_proc WHERE oid = to_regprocedure(%s) AND prosecdef", [signature]
        ).rowcount:
            connection.execute(sql.SQL("REVOKE ALL ON FUNCTION {} FROM PUBLIC").format(sql.SQL(signature)))


def _check_replaceable(connection: psycopg.Connection[Any], revision: str | None, *, force: bool) -> None:
    [count] = connection.execute(COUNT_CONNECTIONS, [connections.POOLED_NAME]).fetchone() or [0]
    if count:
        raise StartError(
            f"Punctual is connected to this database with {count} connections: stop its processes."
            " Behind PgBouncer, also run RECONNECT in its console"
        )
    if revision and not force:
        raise StartError("this database is not empty: choose another one, or use --force to replace Punctual's data")
    if revision and revision not in schema.recorded():
        raise StartError(f"this database has the unknown revision {revision}: use its release, or an empty database")


def _drop(connection: psycopg.Connection[Any], revision: str) -> None:
    """Drop Punctual's objects. Without CASCADE, because that would also drop views and foreign keys of other apps."""
    if refusal := migration_checks.check_drop(connection.execute, revision):
        raise StartError(f"cannot restore: {refusal}")
    schema.adopt_revision(connection.execute)
    tables = map(sql.Identifier, sorted(ownership.own_tables(connection.execute, revision)))
    connection.execute(sql.SQL("DROP TABLE {}").format(sql.SQL(", ").join(tables)))
    for signature in schema.names(schema.recorded()[revision], "function"):
        connection.execute(sql.SQL("DROP FUNCTION IF EXISTS {}").format(sql.SQL(signature)))


def _advice(exc: psycopg.Error) -> str:
    """Name the objects that prevent a DROP, or another remedy. The details of other errors may contain rows."""
    # an earlier release may have saved an app's table that looks like a month
    if isinstance(exc, psycopg.errors.DuplicateTable):
        return migration_checks.NAME_REMEDY
    if not isinstance(exc, psycopg.errors.DependentObjectsStillExist):
        return ""
    return f"{', '.join((exc.diag.message_detail or '').splitlines())}. Drop these first, or use an empty database"


def _prepare_for_start(connection: psycopg.Connection[Any], *, keeps_machines: bool) -> None:
    for statement in PREPARATION:
        connection.execute(statement)
    if not keeps_machines and "machines" in backup.relations(connection):
        # another database server has no login for them, so they would stay absent forever
        connection.execute(DELETE_UNKNOWN_MACHINES, [machine_names.LOGIN_PREFIX])
    # before the first slots are fired, because an old backup lacks the partitions of the current months
    for month in retention.coming_months(datetime.now(UTC)):
        for table in ("runs", "attempts", "output"):
            connection.execute("SELECT make_partition(%s, %s)", [table, month])


def _restore_file(file: Path, data: Path, *, force: bool, hold: bool | None = False) -> str:
    """Restore a backup into the database that it belongs to. Return the message for the operator.

    If `hold` is None, ask.
    """
    with backup.databases(data) as addresses:
        with backup.connection(addresses.urls[0]) as connection:
            dump = dumps.Dump.open(file, connection.info.server_version // 10_000, checks=False)
            saved = dump.membership()
            present, is_empty = shards.read_membership(connection), schema.revision(connection.execute) is None
        if saved.shards == present.shards == addresses.count == 1:
            # the server's next start gives the registered machines their logins, and removes the others
            is_embedded = not settings_file.is_set("DATABASE_URL", os.environ)
            keeps_machines = is_embedded and (data / data_folder.MACHINES).exists()
            restore(addresses.urls[0], file, force=force, keeps_machines=keeps_machines)
            settled = _settle_overdue(addresses.urls[0], hold=hold)
            return MESSAGE.format(file=file, keys=KEYS_LINE) + _describe_gaps(addresses.urls[0], dump, data) + settled
    # only a new server gets further databases, because its next start would split it into them
    with backup.databases(data, at_least=saved.shards if is_empty else 1) as addresses:
        count = max(present.shards, addresses.count)
        if not saved.shards == addresses.count == count:
            raise StartError(
                f"this backup needs {saved.shards} databases, but this installation has {count}, and the settings name"
                f" {addresses.count}. Nothing was changed. Correct PUNCTUAL_SHARD_URLS, or use empty databases"
            )
        warnings = restore_shard(addresses, saved, file, force=force)
        settled = _settle_overdue(addresses.urls[saved.number], hold=hold)
    keys = KEYS_LINE if saved.number == shards.FIRST else ""
    message = MESSAGE.format(file=f"shard {saved.number} from {file}", keys=keys)
    return message + "".join(f"- {warning}.\n" for warning in warnings) + settled


def _describe_gaps(url: str, dump: dumps.Dump, data: Path) -> str:
    """Return the lines of the message about mistakes in a move to a new server."""
    lines = []
    with backup.connection(url) as connection:
        [(has_tasks,)] = connection.execute(backup.HAS_TASKS)
    if not has_tasks:
        lines.append("- This backup has no tasks. If a new server has made it, restore the old server's last backup.\n")
    register = data / data_folder.MACHINES
    if not register.exists() and (machines := dump.machines()):
        lines.append(
            f"- The joined machines cannot connect, because {register} is missing: {', '.join(machines)}."
            " Copy it from the old server and restore again, or add and join each machine again.\n"
        )
    return "".join(lines)


def _settle_overdue(url: str, *, hold: bool | None) -> str:
    """List the work that is overdue, and hold it if the operator chooses that. Return the rest of the message."""
    with backup.connection(url) as connection:
        if mismatch := schema.problem(connection.execute):
            raise StartError(f"the backup is restored, but its overdue tasks cannot be listed or held: {mismatch}")
        found = overdue.find(connection)
    parts = [overdue.describe(found)]
    if hold is None:
        print(parts.pop(), flush=True)
        hold = _ask_to_hold()
    if hold:
        with backup.connection(url) as connection:  # a new one, because the answer may have taken hours
            parts.append(overdue.hold(connection))
    elif found.one_time or found.recurring or found.with_open_runs:
        parts.append("The overdue work runs when Punctual starts. To prevent that, restore again with --force --hold.")
    return "".join(f"\n{part}" for part in parts)


def _ask_to_hold() -> bool:
    """Return True unless the operator declines, because the data is already replaced."""
    try:
        answer = input("Hold all tasks and open runs until you resume them? [Y/n] ")
    except (EOFError, KeyboardInterrupt):
        return True
    return answer.strip().lower() not in {"n", "no"}


@click.command(locations.command("restore"), cls=command_line.Command)
@click.argument("file", type=Path, metavar="BACKUP")
@click.option("--force", is_flag=True, help="Replace Punctual's data in a database that has some.")
@click.option(
    "--hold/--no-hold",
    default=None,
    help="Start in maintenance, with the open runs held. Default: ask on a terminal, otherwise do not hold.",
)
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of the embedded PostgreSQL.")
def main(file: Path, data: Path, *, force: bool, hold: bool | None) -> int:
    """Restore a backup into an empty database. BACKUP is a file that `punctual backup` has created."""
    if hold is None and not (sys.stdin and sys.stdin.isatty() and sys.stdout.isatty()):
        hold = False
    interrupts.interrupt_on_signal()
    print(_restore_file(file.resolve(), data, force=force, hold=hold))
    return 0
