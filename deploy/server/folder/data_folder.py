"""The files of a data folder, which may also hold the user's files.

Punctual's files are recognised by their content, so that folders of all releases and copies of folders open.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from deploy.server import locations
from deploy.server.folder import git_ignore
from deploy.server.supervisor import StartError, data_files
from punctual.cli import local_server

POSTGRESQL = "postgresql"
REDIS = "redis"
LOGS = "logs"
BACKUPS = "backups"
CLIENT_SETTINGS = "client.env"
SETTINGS = "settings.env"
CONTROL = "punctual-control.sock"
OLD_CONTROL = "punctual.sock"
"""A killed server of 0.9.0 or earlier leaves it behind."""
MACHINES = "punctual-machines.json"
"""The register of a server's machines: see `deploy.server.joining.register`."""

JOIN_FILE = local_server.JOIN_FILE
WORKER_LOG = f"{LOGS}/worker.1.log"
RUNNING_CODE = f"{data_files.TEMPORARY_PREFIX}code.json"
"""Exists while a server runs. With this prefix, the `.gitignore` of earlier releases covers it."""

TERMINAL_PIPE = f"{data_files.TEMPORARY_PREFIX}runs.pipe"
"""Exists while a server runs on a terminal: see `run_lines`."""

PROCESS_LOGS = tuple(f"{LOGS}/{name}.log" for name in ("release", "web.1", "beat.1", "beat.2", "worker.1", "flower.1"))
SECRETS = ("secret_key", "admin_key", "flower_password")
COMMON_FILES = (data_files.LOCK, CLIENT_SETTINGS, SETTINGS, *SECRETS, *PROCESS_LOGS)
SERVER_FILES = {"database": (POSTGRESQL, "postgresql.log"), "redis": (REDIS, "redis.log", "redis_password")}
"""The files and folders of each embedded server."""

OPTIONAL_FILES = (
    *(".DS_Store", ".gitignore", "lost+found", "setup.lock"),
    *(BACKUPS, CONTROL, OLD_CONTROL, MACHINES, JOIN_FILE),
)
"""Names that cause no warning."""

MAX_LOG_BYTES = 10_000_000
"""The lines of a larger log are moved to a second file, and replace the lines that were moved before."""

PREVIOUS_LOG_SUFFIX = ".previous"

OWN_PATTERNS = ("backups/punctual-*.dump", "backups/shard-*/punctual-*.dump", "logs/*.shard*.log*")

SHARD_LOG = re.compile(r"(beat|worker)\.\d\.shard\d+\.log")

GENERATED_TOKEN = re.compile(rb"[\w-]{43}")
CLIENT_SETTINGS_TEXT = re.compile(rb"(export )?PUNCTUAL_URL=.*\n(export )?PUNCTUAL_KEY=")
REDIS_SETTINGS_TEXT = re.compile(rb"bind 127\.0\.0\.1\nport (?P<port>\d+)\nrequirepass (?P<password>\S+)\n")
POSTGRESQL_OPTIONS = b'"listen_addresses=" "-c" "unix_socket_permissions=0700"'


def prepare(data: Path, servers: Collection[str]) -> None:
    """Create the folder for these embedded servers. Raise StartError if one of the user's files is in the way."""
    with suppress(FileExistsError):
        data.mkdir(parents=True)
        (data / ".gitignore").write_text("*\n", encoding="ascii")  # it holds secrets, and may be in a user's repository
    if not data.is_dir():
        raise StartError(f"{data} is not a folder: choose another one with --data")
    in_the_way = [name for name in (LOGS, *_files(servers)) if _is_foreign(data, name)]
    if in_the_way:
        raise StartError(
            f"{data} contains {', '.join(in_the_way)}, which Punctual needs for itself but did not create."
            f" Nothing was changed. Choose another folder, such as --data {data / '.data'}"
        )
    own = [name for name in _files(SERVER_FILES) if not _is_foreign(data, name)]
    git_ignore.add(data, [*own, *OWN_PATTERNS, f"{data_files.TEMPORARY_PREFIX}*"])


def is_joined(data: Path) -> bool:
    """Return whether the folder belongs to a machine that has joined another server."""
    return os.path.lexists(data / JOIN_FILE)


def require_server(data: Path, subject: str) -> None:
    """Raise StartError on a joined machine."""
    if is_joined(data):
        raise StartError(f"{data.resolve()} belongs to a joined machine. Use {subject} on its server")


def has_own(data: Path, name: str) -> bool:
    """Return whether Punctual has created this file or folder."""
    return os.path.lexists(data / name) and (name == MACHINES or not _is_foreign(data, name))


def foreign_files(data: Path) -> list[str]:
    """Return the names of the user's files and folders."""
    if not locations.IS_INSTALLED and data.resolve() == locations.DATA.resolve():
        return []  # in a clone, Punctual's scripts, tests and examples also keep their files there
    own = {name for name in _files(SERVER_FILES) if not _is_foreign(data, name)} | {LOGS, *OPTIONAL_FILES}
    own |= {name + suffix for name in _logs_of_shards(data) for suffix in ("", PREVIOUS_LOG_SUFFIX)}
    paths = [*data.iterdir(), *data.glob(f"{LOGS}/*")]
    names = [str(path.relative_to(data)) for path in paths if not path.name.startswith(data_files.TEMPORARY_PREFIX)]
    return sorted(name for name in names if name not in own)


def is_in_use(data: Path) -> bool:
    """Return whether a process has locked the folder. A start at this very moment may find it locked, and end."""
    try:
        with (data / data_files.LOCK).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True
    return False


def database_folders(data: Path) -> list[Path]:
    """Return the working folders of the embedded servers. The user's servers may work elsewhere in `data`."""
    return [(data / name).resolve() for name in (POSTGRESQL, REDIS) if not _is_foreign(data, name)]


def start_log(log: Path) -> Path:
    """Create a private log, or keep the lines of earlier starts. The caller must hold the lock on the data folder."""
    log.parent.mkdir(mode=0o700, exist_ok=True)
    log.touch(mode=0o600)
    _rotate(log)
    return log


def rotate_logs(data: Path) -> None:
    """Rotate the large logs of the running processes. The caller must hold the lock on the data folder."""
    for name in (*_files(SERVER_FILES), *_logs_of_shards(data)):
        if name.endswith(".log") and not _is_foreign(data, name):
            _rotate(data / name)


def _logs_of_shards(data: Path) -> list[str]:
    return [f"{LOGS}/{path.name}" for path in data.glob(f"{LOGS}/*.log") if SHARD_LOG.fullmatch(path.name)]


def _rotate(log: Path) -> None:
    """Copy and empty a large log. It is not renamed, because its process would go on writing to the old file."""
    previous = log.with_name(log.name + PREVIOUS_LOG_SUFFIX)
    with suppress(OSError):  # on a full disk the lines stay where they are, because they explain the outage
        if log.stat().st_size > MAX_LOG_BYTES:
            previous.touch(mode=0o600)
            with log.open("r+b") as source, previous.open("wb", buffering=0) as copy:
                shutil.copyfileobj(source, copy)
                source.truncate(0)  # a line that is appended between these two calls is lost


def _files(servers: Collection[str]) -> list[str]:
    names = [*COMMON_FILES, *(name for server in sorted(servers) for name in SERVER_FILES[server])]
    return [*names, *(name + PREVIOUS_LOG_SUFFIX for name in names if name.endswith(".log"))]


def _is_foreign(data: Path, name: str) -> bool:
    if not os.path.lexists(data / name):
        return False
    try:
        return not _is_own(data, name)
    except PermissionError:  # another account's data folder; the step that needs the file reports that
        return False


def _is_own(data: Path, name: str) -> bool:
    path = data / name
    if name == LOGS:
        return path.is_dir()  # it may be shared, because only single files in it are written
    if name == data_files.LOCK:
        return data_files.is_lock_file(path)
    if name == POSTGRESQL:
        return path.is_dir() and _is_own_postgresql(path)
    if name == REDIS:
        return path.is_dir() and _is_own_redis(path)
    if name == CLIENT_SETTINGS:
        return _was_used(data) and bool(CLIENT_SETTINGS_TEXT.match(_head(path)))
    # Secrets are only read, and logs are appended to. A generated secret may have been copied here for a restore.
    # The settings may be written before the first start.
    return _has_secret(path) or (path.is_file() and (name == SETTINGS or _was_used(data)))


def _is_own_postgresql(folder: Path) -> bool:
    options = _head(folder / "postmaster.opts")  # of the last start
    if POSTGRESQL_OPTIONS in options:
        return True
    if not options:
        return (folder / "PG_VERSION").exists() or (folder / "pg_wal").exists()
    # It was started by hand, as for pg_upgrade. Punctual has run it before if there is also its log.
    return _was_used(folder.parent) and folder.with_name("postgresql.log").exists()


def _is_own_redis(folder: Path) -> bool:
    if settings := _head(folder / "redis.conf"):
        return bool(REDIS_SETTINGS_TEXT.match(settings))
    return _has_secret(folder.with_name("redis_password")) or not any(folder.iterdir())


def _was_used(data: Path) -> bool:
    """Return whether a start has locked the folder, or has generated a password in it."""
    lock = data / data_files.LOCK
    if data_files.is_lock_file(lock) and _head(lock):
        return True
    return _has_secret(data / "redis_password") or _has_secret(data / "flower_password")


def _has_secret(path: Path) -> bool:
    return bool(GENERATED_TOKEN.fullmatch(_head(path)))


def _head(path: Path) -> bytes:
    """Return the beginning of a file, or nothing if it is no file."""
    if not path.is_file():
        return b""
    with path.open("rb") as file:
        return file.read(8192)
