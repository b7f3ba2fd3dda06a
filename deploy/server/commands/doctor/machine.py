"""The checks that work without valid settings."""

import http.client
import platform
import pwd
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from app.monitoring import backups as backup_watch
from app.monitoring import disks
from deploy.server.backups import backup
from deploy.server.commands.doctor.findings import Finding, ok, problem, skipped, warning
from deploy.server.folder import data_folder
from deploy.server.running.children import libraries
from deploy.server.stores import embedded_postgres, redis_files
from deploy.server.systemd import accounts, units
from punctual.cli import version

MIN_FREE_BYTES = 200_000_000
"""A nearly full disk with less is a problem, and no longer a warning."""


def versions() -> Iterator[Finding]:
    """Check the installed libraries, which the installation of another package may have replaced."""
    if wrong := libraries.find_unsupported():
        yield problem("versions", "; ".join(wrong), libraries.remedy())
    else:
        yield ok("versions", f"Punctual {version.read()}, Python {platform.python_version()}, and all libraries fit")


def programs(data: Path) -> Iterator[Finding]:
    """Check that the embedded PostgreSQL can start. An upgrade of the system may have removed its version."""
    if package := embedded_postgres.missing_package(data):
        yield problem(
            "versions",
            f"the data needs {package.title}, which is not installed",
            f"Install `{package.apt}` with apt, or run `punctual service install` or `punctual server` to fetch it.",
        )
    elif name := embedded_postgres.autoremovable_package(data):
        text = f"the data needs {name}, which `apt autoremove` may delete"
        yield warning("versions", text, f"Run `apt-mark manual {name}` as root.")


def owners(data: Path) -> Iterator[Finding]:
    owner = data.stat().st_uid
    if owner == 0:  # root can use all files
        return
    if paths := accounts.files_of_others(data, owner):
        name = pwd.getpwuid(owner).pw_name
        listed = ", ".join(str(path.relative_to(data)) for path in paths)
        yield problem("files", f"{listed} must belong to {name}", f"Run `chown -R {name}: {data}` as root.")


def disk(folder: Path) -> Iterator[Finding]:
    usage = shutil.disk_usage(folder)
    text = f"{usage.free / 1e9:.2f} of {usage.total / 1e9:.2f} GB are free"
    shortage = disks.find_shortage(folder)
    if shortage is None:
        yield ok("disk", f"{text} for {folder}")
    elif usage.free < MIN_FREE_BYTES or disks.lacks_files(folder):
        yield problem("disk", f"{shortage} {text}", disks.REMEDY)
    else:
        yield warning("disk", f"{shortage} {text}", disks.REMEDY)


def unreadable_redis_files(data: Path) -> Iterator[Finding]:
    for folder in redis_files.find_unreadable(data / data_folder.REDIS):
        text = "could not load its files at a start, so waiting messages of other apps may be lost"
        yield warning("Redis", text, f"The files are in {folder}. Check these apps, then delete that folder.")


def _output(*argv: str) -> str | None:
    """Return the output of a program, or None if it fails."""
    try:
        return subprocess.run(argv, capture_output=True, text=True, timeout=10, check=True).stdout.strip()
    except (OSError, subprocess.SubprocessError):
        return None


def memory_limit(data: Path) -> Iterator[Finding]:
    """Ask systemd for the limits of the service, because this process is usually outside its control group."""
    if not units.service_of(data):
        return
    answer = _output("systemctl", "show", units.SERVER, "--property=MemoryHigh,MemoryMax") or ""
    limits = dict(re.findall(r"(MemoryHigh|MemoryMax)=(\d+|infinity)", answer))
    if not limits:
        yield skipped("memory", "systemctl did not report the memory limits of the service")
    elif float(limits.get("MemoryHigh", "inf")) < float(limits.get("MemoryMax", "inf")):
        remedy = "Run `systemctl edit punctual`, replace MemoryHigh with MemoryMax, and restart the service."
        yield warning("memory", "the service has MemoryHigh, so one large job can stall all its processes", remedy)


def time_sync() -> Iterator[Finding]:
    answer = _output("timedatectl", "show", "--property=NTPSynchronized", "--value")
    if answer is None:
        yield skipped("clock", "timedatectl is unavailable, so the time may not be synchronised")
    elif answer == "yes":
        yield ok("clock", "synchronised with a time server")
    else:
        remedy = "Install systemd-timesyncd or chrony, and run `timedatectl set-ntp true`."
        yield warning("clock", "not synchronised with a time server, so runs may start at the wrong time", remedy)


def web(host: str, port: int, logs: str) -> Iterator[Finding]:
    with closing(http.client.HTTPConnection(host, port, timeout=10)) as connection:
        try:
            connection.request("GET", "/readyz")
            status = connection.getresponse().status
        except (OSError, http.client.HTTPException):
            yield problem("web", f"nothing answers on port {port} of {host}", f"Check HOST and PORT, and {logs}.")
            return
    if status == http.client.OK:
        yield ok("web", f"ready on port {port} of {host}")
    else:
        yield problem("web", f"/readyz on port {port} answers {status}", f"Solve the other problems, or check {logs}.")


def backups(folder: Path, data: Path, now: datetime) -> Iterator[Finding]:
    """Check the age of the newest backup. Without any, the operator may make backups in another way."""
    is_service = units.service_of(data) is not None
    if is_service:
        remedy = backup_watch.REMEDY
    else:
        remedy = "Run `punctual backup` daily, as `punctual service install` does. --backups names another folder."
    files = backup.backups(folder)
    if not files:
        yield (problem if is_service else warning)("backup", f"{folder} has no backup", remedy)
        return
    age = now - datetime.fromtimestamp(files[-1].stat().st_mtime, UTC)
    if age < -timedelta(minutes=1):
        yield warning("backup", f"{files[-1]} is dated in the future", "Check the clock, then rename that file.")
    elif age > backup_watch.MAX_AGE:
        yield problem("backup", f"the newest one is {age / timedelta(days=1):.1f} days old: {files[-1]}", remedy)
    else:
        yield ok("backup", f"the newest one is {max(age / timedelta(hours=1), 0):.1f} hours old: {files[-1]}")
