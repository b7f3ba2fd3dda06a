"""Runs the installed PostgreSQL on a separate data folder, reachable only through a socket until machines join."""

import hashlib
import os
import re
import shutil
import signal
import stat
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import psycopg
from sqlalchemy import URL, make_url

from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.stores import packages, postgres_files, postgres_tools
from deploy.server.stores.postgres_account import Account
from deploy.server.supervisor import StartError, data_files

OLDEST_VERSION = 14

FOLDER = data_folder.POSTGRESQL
DATABASE = "punctual"
SHARD_DATABASES = rf"^{DATABASE}_shard_\d+$"
SUPERUSER = "postgres"
PORT = 5432
"""The port is only a part of the socket's name. The server and its clients both set it, so that PGPORT in the
environment has no effect."""

SOCKET_NAME_BYTES = len(f"/.s.PGSQL.{PORT}.lock")
SOCKET_PATH_BYTES = 103
"""The kernel's limit: 107 on Linux, 103 on macOS."""

START_TIMEOUT = 60.0  # does not count a recovery, because a stopped one would begin again at the same checkpoint
SETTINGS = {
    "listen_addresses": "",
    "unix_socket_permissions": "0700",
    "max_connections": "200",
    "dynamic_shared_memory_type": "mmap",  # not in /dev/shm, which a logout empties and a job may fill
    "min_dynamic_shared_memory": "16MB",  # or else the kernel would keep writing the statistics to those files
    "wal_writer_delay": "10s",  # concerns only the commits that skip the flush
    "checkpoint_timeout": "1h",  # each checkpoint causes two more writes of all pages in use
    # with the usual 50 changes, the rows of signs of life would cause a vacuum or an analysis every minute
    "autovacuum_vacuum_threshold": "1000",
    "autovacuum_analyze_threshold": "1000",
}
SCRATCH_SETTINGS = {"fsync": "off"}
"""Settings for data that need not survive a crash of the machine. Without them, dropping a database waits until the
disk has written the files of all databases, which took minutes on a busy machine."""


@dataclass(frozen=True, kw_only=True)
class Server:
    """A server that can be started: its program, a readiness check, and the URL of its database."""

    program: supervisor.Program
    is_ready: Callable[[], bool]
    url: str
    sockets: Path


class Running:
    """A server that is restarted if it ends."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.folder = server.program.cwd
        self.process = supervisor.SupervisedProcess(server.program, supervisor.print_event)

    @property
    def path(self) -> Path:
        """The path of the data folder for PostgreSQL's account."""
        return Account.of(self.folder).path_to(self.folder)

    def start(self) -> None:
        self.process.start()
        wait_until = partial(supervisor.wait_until, processes=[self.process], timeout=START_TIMEOUT, name="PostgreSQL")
        wait_until(lambda: postgres_files.is_starting(self.folder) or self.server.is_ready())
        report_at = time.monotonic() + 5  # an ordinary start is over by then
        while postgres_files.is_starting(self.folder) and not self.process.ended.wait(supervisor.POLL_INTERVAL):
            if time.monotonic() > report_at:
                supervisor.print_event("PostgreSQL", f"is recovering its data, waiting; see {self.process.program.log}")
                report_at += START_TIMEOUT
        wait_until(self.server.is_ready)

    def reload(self) -> None:
        """Make the server read its rules and certificates again."""
        self.process.send_signal(signal.SIGHUP)

    def restart(self, settings: Mapping[str, str]) -> None:
        """Restart with settings that win over the usual ones. If that fails, undo it, and raise StartError."""
        previous = self.process.program
        options = [word for name, value in settings.items() for word in ("-c", f"{name}={value}")]
        try:
            self._replace(replace(previous, argv=[*self.server.program.argv, *options]))
        except StartError:
            self._replace(previous)
            raise

    def _replace(self, program: supervisor.Program) -> None:
        supervisor.stop([self.process], time_limit=START_TIMEOUT)
        ports = [word.removeprefix("port=") for word in program.argv if word.startswith("port=")]
        if ports:  # the port also names the socket, and running processes and users' scripts know the usual name
            link = self.server.sockets / f".s.PGSQL.{PORT}"
            link.unlink(missing_ok=True)
            link.symlink_to(f".s.PGSQL.{ports[-1]}")
        self.process = supervisor.SupervisedProcess(program, supervisor.print_event)
        self.start()


@contextmanager
def start(data: Path, **settings: str) -> Iterator[Running]:
    """Run the server. The caller must hold the lock on `data`."""
    with prepare(data, **settings) as server:
        running = Running(server)
        try:
            running.start()
            yield running
        finally:
            supervisor.stop([running.process])


@contextmanager
def run(data: Path, **settings: str) -> Iterator[str]:
    """Like `start`, but yield the URL of the database."""
    with start(data, **settings) as running:
        yield running.server.url


@contextmanager
def prepare(data: Path, **settings: str) -> Iterator[Server]:
    """Create the data if there is none, and yield the server for it. The caller must hold the lock on `data`."""
    folder = data / FOLDER
    account = Account.of(folder)
    programs = _programs(folder)
    if name := packages.autoremovable(programs / "postgres"):
        supervisor.print_event(
            "warning:",
            f"the data needs {name}, which `apt autoremove` may delete. Run `apt-mark manual {name}` as root.",
        )
    if not folder.exists():
        _initialise(folder, programs, account)
    postgres_files.require_stopped(folder, _socket_folder_for(folder))  # first, because the block deletes that folder
    postgres_files.disable_machine_settings(folder)
    with _socket_folder(folder, account) as sockets:
        postgres_files.remove_locks(folder, sockets)
        yield Server(
            program=_program(folder, programs, account, sockets, settings),
            is_ready=lambda: _has_database(sockets),
            url=_url(sockets),
            sockets=sockets,
        )


def database_url(data: Path) -> str:
    """Return the URL of the database while another process runs the server."""
    folder = data / FOLDER
    return _url(folder if _can_hold_socket(folder) else _socket_folder_for(folder))


def shard_setting(url: str, at_least: int = 1) -> dict[str, str]:
    """Return PUNCTUAL_SHARD_URLS for the further databases of a running server, if it has any. Create missing ones."""
    first = make_url(url)
    conninfo = first.set(drivername="postgresql").render_as_string()
    with psycopg.connect(conninfo, connect_timeout=3, autocommit=True) as connection:
        [(count,)] = connection.execute("SELECT count(*) FROM pg_database WHERE datname ~ %s", [SHARD_DATABASES])
        for shard in range(count + 1, at_least):
            connection.execute(f"CREATE DATABASE {DATABASE}_shard_{shard}")
    further = [first.set(database=f"{DATABASE}_shard_{shard}") for shard in range(1, max(count + 1, at_least))]
    return {"PUNCTUAL_SHARD_URLS": " ".join(each.render_as_string() for each in further)} if further else {}


def remove(data: Path) -> None:
    """Delete a data folder whose server is not running, and its socket folder."""
    shutil.rmtree(_socket_folder_for(data / FOLDER), ignore_errors=True)
    shutil.rmtree(data)


def missing_package(data: Path) -> packages.Package | None:
    """Return the package that must be installed before the server can run on `data`."""
    folder = data / FOLDER
    return None if _postgres(folder) else packages.postgresql(_version(folder))


def autoremovable_package(data: Path) -> str | None:
    """Return the Debian package that the data needs, unless it is safe from `apt autoremove`. May raise StartError."""
    postgres = _postgres(data / FOLDER)
    return packages.autoremovable(postgres) if postgres else None


def _version(folder: Path) -> int | None:
    """Return the major version that created the data, which no other one can open. Return None without data."""
    if not folder.exists():
        return None
    try:
        return int((folder / "PG_VERSION").read_text(encoding="ascii"))
    except PermissionError:
        raise StartError(f"{folder} belongs to another account: start as that account, or set DATABASE_URL") from None
    except (FileNotFoundError, ValueError):
        raise StartError(
            f"{folder}/PG_VERSION is missing or damaged: write the major version of the data into it, such as 17,"
            " or choose another folder with --data"
        ) from None


def _postgres(folder: Path) -> Path | None:
    version = _version(folder)
    can_run = Account.of(folder).can_run
    if version is None:
        return postgres_tools.default("postgres", OLDEST_VERSION, can_run)
    return postgres_tools.installed("postgres", can_run).get(version)


def _programs(folder: Path) -> Path:
    if postgres := _postgres(folder):
        return postgres.resolve().parent
    version = _version(folder)
    for major, path in postgres_tools.installed("postgres").items():
        if major == version or (version is None and major >= OLDEST_VERSION):
            raise StartError(
                f"PostgreSQL refuses to run as root, and other accounts cannot run {path}:"
                " set PUNCTUAL_PROGRAMS to a folder that they can enter, start as another user, or set DATABASE_URL"
            )
    wanted = version or f"{OLDEST_VERSION} or newer"
    raise StartError(f"PostgreSQL {wanted} was not found: install it and add its folder to PATH, or set DATABASE_URL")


def _initialise(folder: Path, programs: Path, account: Account) -> None:
    """Create the data in a temporary folder and rename it, so that incomplete data is never used."""
    new_folder = folder.with_name(f"{data_files.TEMPORARY_PREFIX}{FOLDER}")
    shutil.rmtree(new_folder, ignore_errors=True)
    new_folder.mkdir(mode=0o700)
    if account.is_other:
        os.chown(new_folder, account.uid, account.gid)
    options = [f"--username={SUPERUSER}", "--encoding=UTF8", "--no-locale", "--auth=trust", "--no-instructions"]
    command = account.command(programs / "initdb", ["-D", str(account.path_to(new_folder)), *options])
    try:
        result = command.run(new_folder, _environment(folder))
    except OSError as exc:
        raise StartError(f"cannot run PostgreSQL's programs: {exc}") from exc
    if result.returncode:
        lines = (result.stderr.strip() or result.stdout.strip()).splitlines()
        causes = [line for line in lines if "FATAL:" in line] or lines or [str(result.returncode)]
        raise StartError(f"cannot create PostgreSQL's data in {new_folder}: {causes[-1]}")
    new_folder.rename(folder)


def _environment(folder: Path) -> dict[str, str]:
    """Return a minimal environment without PG variables, because the user's settings must not affect this server."""
    return {"PATH": os.defpath, "LC_ALL": "C", supervisor.DATA_VARIABLE: str(folder.parent)}


def _program(
    folder: Path, programs: Path, account: Account, sockets: Path, settings: Mapping[str, str]
) -> supervisor.Program:
    path = account.path_to(folder)
    options = {**SETTINGS, **settings, "unix_socket_directories": f'"{path if sockets == folder else sockets}"'}
    arguments = ["-D", str(path), "-p", str(PORT)]
    for name, value in options.items():
        arguments += ["-c", f"{name}={value}"]
    command = account.command(programs / "postgres", arguments)
    return supervisor.Program(
        name="PostgreSQL",
        argv=command.argv,
        cwd=folder,
        env=_environment(folder),
        log=data_folder.start_log(folder.parent / "postgresql.log"),
        user=command.user,
        group=command.group,
        stop_signal=signal.SIGINT,  # does not wait for clients, and needs no recovery afterwards
    )


@contextmanager
def _socket_folder(folder: Path, account: Account) -> Iterator[Path]:
    """Yield the folder for the socket: the data folder, or a temporary one if the path is too long or unsuitable for a
    socket."""
    if _can_hold_socket(folder):
        yield folder
        return
    sockets = _socket_folder_for(folder)
    with suppress(FileExistsError):
        sockets.mkdir(mode=0o700)
        os.chown(sockets, account.uid, -1)
    status = sockets.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != account.uid:
        raise StartError(f"{sockets} belongs to another account: remove it")
    try:
        yield sockets
    finally:
        shutil.rmtree(sockets, ignore_errors=True)


def _socket_folder_for(folder: Path) -> Path:
    """Return the temporary folder for the socket of a data folder.

    The name depends only on the data folder, so that a start after a SIGKILL finds the old socket folder and can clean
    it up.
    """
    name = "punctual-socket-" + hashlib.sha256(os.fsencode(folder)).hexdigest()[:16]
    path = Path(tempfile.gettempdir(), name)
    if _can_hold_socket(path) and Account.of(folder).can_enter(path.parent):
        return path
    return Path("/tmp", name)  # noqa: S108


def _can_hold_socket(folder: Path) -> bool:
    # commas and colons would split the path into several hosts
    is_plain = re.fullmatch(r"[\w./+-]+", str(folder), re.ASCII)
    return bool(is_plain) and len(str(folder)) + SOCKET_NAME_BYTES <= SOCKET_PATH_BYTES


def _has_database(sockets: Path) -> bool:
    """Create the database as soon as the server answers. Return whether it exists."""
    try:
        with psycopg.connect(
            host=str(sockets), port=PORT, user=SUPERUSER, dbname="postgres", connect_timeout=3, autocommit=True
        ) as connection:
            if not connection.execute("SELECT 1 FROM pg_database WHERE datname = %s", [DATABASE]).fetchone():
                connection.execute(f"CREATE DATABASE {DATABASE}")
    except psycopg.OperationalError:
        return False
    return True


def _url(sockets: Path) -> str:
    query = {"host": str(sockets), "port": str(PORT)}
    return URL.create("postgresql+psycopg", SUPERUSER, database=DATABASE, query=query).render_as_string()
