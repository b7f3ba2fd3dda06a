"""`script/backup` writes Punctual's tables to a new file. An incomplete backup is never visible.

The backup shows one moment, even while Punctual is running. Redis and the broker hold nothing that must be backed up.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo
from sqlalchemy import make_url

from app import clock, settings
from app.db import connection_limits, connections, ownership, schema, shards
from deploy.server import locations, supervisor
from deploy.server.folder import data_folder, settings_file
from deploy.server.shards.addresses import Addresses
from deploy.server.stores import embedded_postgres, embedded_stores, postgres_tools
from deploy.server.stores.database import refuse_foreign
from deploy.server.supervisor import StartError, command_line, data_files, interrupts
from deploy.server.systemd import accounts

FILE_NAME = re.compile(r"punctual-\d{8}T\d{6}Z\.dump")
"""The name of a backup. A renamed one, such as `punctual-before-upgrade.dump`, is the user's and is never deleted."""

EMPTY_NAME = "empty-no-tasks.dump"
"""The name of the backup that `service install` makes of a server without tasks."""

HAS_TASKS = "SELECT EXISTS (SELECT FROM tasks WHERE NOT starts_with(target, 'punctual.'))"

FOLDER_NAME = re.compile(r"punctual-\d{8}T\d{6}Z(\.\d+)?")
"""The name of a backup of release 46810f7."""

CHECK_INTERVAL = 600.0
"""Seconds between two checks whether a backup is due, also after a failed one."""

NO_TIMEOUTS = {"statement_timeout": "0", "idle_in_transaction_session_timeout": "0"}

LIST_RELATIONS = """
    SELECT relname FROM pg_class
    WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
"""
LIST_SEQUENCES = """
    SELECT relname, refobjid::regclass::text FROM pg_class JOIN pg_depend ON objid = oid
    WHERE relkind = 'S' AND classid = pg_class.tableoid AND refclassid = pg_class.tableoid
"""


@contextmanager
def database(data: Path) -> Iterator[str]:
    """Yield the URL of the database: DATABASE_URL, or the embedded one, which is started if it is not running.

    The settings in `data` count too. May raise StartError.
    """
    accounts.leave_root(data)
    data_folder.require_server(data, "this command")
    settings_file.load(data)
    try:
        url = settings.read_setting("DATABASE_URL", os.environ)
    except ValueError as exc:
        raise StartError(str(exc)) from None
    if url is not None:
        refuse_foreign(os.environ, data)
        yield url
        return
    is_started = False
    try:
        with embedded_stores.stores(data, servers=("database",)) as urls:
            is_started = True
            yield urls["DATABASE_URL"]
    except data_files.AlreadyRunning:
        if is_started:
            raise
        yield embedded_postgres.database_url(data.resolve())


@contextmanager
def databases(data: Path, at_least: int = 1) -> Iterator[Addresses]:
    """Yield the addresses of all shards, like `database`. An embedded server gets `at_least` so many databases."""
    with database(data) as url:
        environ = dict(os.environ)
        if not any(settings_file.is_set(name, environ) for name in ("DATABASE_URL", "PUNCTUAL_SHARD_URLS")):
            with suppress(psycopg.OperationalError):  # the command reports this when it connects
                environ |= embedded_postgres.shard_setting(url, at_least)
        yield Addresses.read(url, environ)


def folder_of(folder: Path, shard: int) -> Path:
    """Return the folder for the backups of a shard."""
    return folder / f"shard-{shard}" if shard else folder


def connection_options(url: str) -> tuple[str, dict[str, str]]:
    """Return libpq's connection string without the password, and an environment that contains the password.

    Other users of the machine can read the arguments of a process, but not its environment.
    """
    parsed = make_url(url)
    _, arguments = parsed.get_dialect()().create_connect_args(parsed)
    env = dict(os.environ)
    if password := arguments.pop("password", None):
        env["PGPASSWORD"] = password
    # if the URL names several hosts, connect to the primary
    return make_conninfo(**{"target_session_attrs": "read-write", **arguments}), env


@contextmanager
def connection(url: str) -> Iterator[psycopg.Connection[Any]]:
    """Connect without a time limit for statements. May raise StartError."""
    conninfo, env = connection_options(url)

    def connect() -> connections.Connection:
        return connections.Connection.connect(
            conninfo, password=env.get("PGPASSWORD"), connect_timeout=10, autocommit=True
        )

    try:
        with connect() as server:
            if connections.shares_sessions(server, connect):
                # a dump empties the search path of its session, which the pooler's other clients would then get
                raise StartError(
                    "DATABASE_URL names a pooler in transaction mode. For backup and restore, set it to PostgreSQL"
                    " itself or to a pool in session mode"
                )
            server.configure(NO_TIMEOUTS, has_session=True)
            if problem := schema.search_path_problem(server.execute):
                raise StartError(str(problem))
            yield server
    except psycopg.OperationalError as exc:
        if refusal := connection_limits.describe_refusal(exc):
            raise StartError(f"{refusal} {connection_limits.REMEDY}") from None
        raise StartError(f"cannot connect to PostgreSQL: {connections.reason(exc)}") from None


def make_backup(
    url: str, folder: Path, keep: int | None = None, *, name: str | None = None, is_copy: bool = False
) -> Path:
    """Write a backup to this folder and return its path. Then delete all but the `keep` newest backups.

    A `name` replaces the usual one, and any backup that has it. Only a copy has the middle of long outputs.
    May raise StartError.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with data_files.lock_folder(folder):
        partial = folder / f"{data_files.TEMPORARY_PREFIX}backup"
        with connection(url) as server:
            version = server.info.server_version // 10_000
            selection = _selection(server)
        if not is_copy:
            selection.append("--exclude-table-data=public.long_output")
        conninfo, env = connection_options(url)
        options = ("--no-password", f"--dbname={conninfo}", "--format=custom", f"--file={partial}", *selection)
        try:
            # this also syncs the file to the disk
            run("pg_dump", [postgres_tools.find("pg_dump", version), *options], env)
            path = partial.rename(folder / (name or f"punctual-{clock.now():%Y%m%dT%H%M%SZ}.dump"))
        finally:
            partial.unlink(missing_ok=True)  # it may have filled the disk
        if keep:
            # the new backup always stays, even if a wrong clock has made others look newer
            others = [each for each in reversed(backups(folder)) if each != path]
            for old_backup in others[keep - 1 :]:
                _delete(old_backup)
    return path


def relations(server: psycopg.Connection[Any]) -> list[str]:
    """Return the tables, views and sequences in Punctual's schema, also those of other apps."""
    return [name for [name] in server.execute(LIST_RELATIONS)]


def _selection(server: psycopg.Connection[Any]) -> list[str]:
    """Return the options of `pg_dump` that leave out other apps. `--table` would also leave out our functions."""
    revision = schema.revision(server.execute)
    if revision is None:
        raise StartError("this database has no tables of Punctual: check DATABASE_URL")
    others = _other_relations(server, revision)
    return ["--schema=public", *(f"--exclude-table={sql.Identifier('public', name).as_string()}" for name in others)]


def _other_relations(server: psycopg.Connection[Any], revision: str) -> set[str]:
    if revision not in schema.recorded():
        return set()  # any table may be ours
    adopted = set(ownership.adopted_tables(server.execute, revision))
    if schema.differences(server.execute, revision, without=adopted):
        return adopted  # any other table may be ours
    # A beat may add or drop a partition at any time. A partition that is added after this line is saved.
    present = set(relations(server))
    own = ownership.own_tables(server.execute, revision) - adopted
    own |= {name for name, table in server.execute(LIST_SEQUENCES) if table in own}
    return present - own - {schema.version_table(server.execute)}


def backups(folder: Path) -> Sequence[Path]:
    """Return the backups of a folder, the oldest first. Those of release 46810f7 are folders."""
    dumps = [path for path in folder.glob("*.dump") if path.is_file()]
    files = [path for path in dumps if FILE_NAME.fullmatch(path.name) or path.name == EMPTY_NAME]
    folders = [
        path.parent for path in folder.glob("punctual-*/manifest.json") if FOLDER_NAME.fullmatch(path.parent.name)
    ]
    return sorted([*files, *folders], key=lambda path: path.stat().st_mtime)


def _delete(path: Path) -> None:
    if path.is_symlink() or not path.is_dir():
        path.unlink()
        return
    for name in ("manifest.json", "database.dump"):
        (path / name).unlink(missing_ok=True)
    with suppress(OSError):  # the user has added files
        path.rmdir()


def is_due(folder: Path, every: timedelta, now: datetime) -> bool:
    """Return whether no backup of the folder is younger than `every`.

    A backup from the future does not count, because a clock was wrong when it was made.
    """
    ages = [now - datetime.fromtimestamp(path.stat().st_mtime, UTC) for path in backups(folder)]
    return not any(timedelta(0) <= age < every for age in ages)


def run(name: str, argv: Sequence[str | Path], env: Mapping[str, str] | None = None) -> None:
    """Run a program. Raise StartError with the first lines of its errors.

    If this process is interrupted, kill the program with its child processes, which would otherwise continue.
    """
    with subprocess.Popen(
        argv, env=env, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True, umask=0o077, start_new_session=True
    ) as process:
        try:
            _, errors = process.communicate()
        except BaseException:
            supervisor.kill_group(process.pid)
            raise
    if process.returncode:
        lines = errors.strip().splitlines()
        raise StartError(f"{name} failed: {' / '.join(lines[:3]) if lines else f'code {process.returncode}'}")


def _run_once(data: Path, folder: Path, keep: int | None, every: int | None) -> int:
    """Back up each shard, also if another one fails. Return the exit code."""
    try:
        with databases(data) as addresses:
            codes = [_back_up_shard(addresses, shard, folder, keep, every) for shard in range(addresses.count)]
    except (StartError, OSError) as exc:
        print(f"punctual: {exc}", file=sys.stderr, flush=True)
        return 1
    return max(codes)


def _back_up_shard(addresses: Addresses, shard: int, folder: Path, keep: int | None, every: int | None) -> int:
    """Make a backup if it is due, and print its path or one line with the error. Return the exit code."""
    folder = folder_of(folder.resolve(), shard)
    if every and not is_due(folder, timedelta(hours=every), clock.now()):
        return 0
    try:
        _check_and_save(addresses, shard, folder, keep)
    except (StartError, OSError) as exc:
        subject = f"shard {shard}: " if addresses.count > 1 else ""
        print(f"punctual: {subject}{exc}", file=sys.stderr, flush=True)
        return 1
    return 0


def _check_and_save(addresses: Addresses, shard: int, folder: Path, keep: int | None) -> None:
    """Back up a shard. With wrong settings, delete no earlier backup, put no other shard into its folder, and raise."""
    with connection(addresses.urls[shard]) as server:
        found = shards.read_membership(server)
    problem = shards.contradiction(found, shard, addresses.count)
    if found.number == shard:
        print(make_backup(addresses.urls[shard], folder, None if problem else keep), flush=True)
    if problem:
        raise StartError(f"not all shards are saved: {problem}")


def _sleep(seconds: float) -> None:
    """Sleep in short steps, because Python handles a signal that arrives just before a step only after it."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(1)


@click.command(locations.command("backup"), cls=command_line.Command)
@click.argument("folder", type=Path, default=locations.DATA / data_folder.BACKUPS)
@click.option("--keep", type=click.IntRange(min=1), metavar="N", help="Afterwards delete all but the N newest backups.")
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of the embedded PostgreSQL.")
@click.option(
    "--every", type=click.IntRange(min=1), metavar="HOURS", help="Keep running, and make a backup this often."
)
def main(folder: Path, keep: int | None, data: Path, every: int | None) -> int:
    """Back up Punctual's tables to a new file in FOLDER. The default folder is .data/backups."""
    interrupts.interrupt_on_signal()
    if every is None:
        return _run_once(data, folder, keep, every)
    while True:
        if any(is_due(each, timedelta(hours=every), clock.now()) for each in (folder, *folder.glob("shard-*/"))):
            _run_once(data, folder, keep, every)
        _sleep(CHECK_INTERVAL)
