"""Gets missing database programs from conda-forge, apt or Homebrew, without starting a system service."""

import fcntl
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

from deploy.server.supervisor import StartError

DEFAULT_POSTGRESQL = 17
PROGRESS_INTERVAL = 5.0
"""Seconds between two lines about the progress of a package manager."""

COMPLETE = ".complete"
"""Marks a finished private installation. It cannot be renamed into place, because conda writes its path into files."""

# Debian creates and starts a cluster when PostgreSQL is installed, unless this setting exists at that moment.
APT_SCRIPT = """
setting=/etc/postgresql-common/createcluster.d/punctual.conf
trap 'rm -f $setting' EXIT
trap 'exit 130' HUP INT TERM
mkdir -p "${setting%/*}"
echo 'create_main_cluster = false' >$setting
apt-get update || true
DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \\
  apt-get -o DPkg::Lock::Timeout=300 install --yes --no-install-recommends --no-remove "$@"
# The next Debian's `postgresql` needs another version, and autoremove spares only versions with a cluster of Debian.
for name; do
  if [ "$name" = postgresql ]; then
    apt-mark manual $(dpkg-query --show --showformat '${Depends}' postgresql | grep -oE 'postgresql-[0-9]+')
  fi
done
"""

APT_STATES = Path("/var/lib/apt/extended_states")
"""apt's list of the packages that it installed as dependencies. `apt-mark showauto` would slow each start down."""

DEBIAN_CLUSTERS = Path("/etc/postgresql")
DEBIAN_PROGRAMS = Path("/usr/lib/postgresql")


@dataclass(frozen=True, kw_only=True)
class Package:
    """A program's name for people, and in each package manager."""

    title: str
    conda: str
    apt: str
    brew: str

    @property
    def prefix(self) -> Path:
        return folder() / self.conda.replace("=", "-")


# Debian's redis-server adds only a system service and a link to the program in redis-tools.
REDIS = Package(title="Redis", conda="redis-server", apt="redis-tools", brew="redis")


def postgresql(version: int | None = None) -> Package:
    """Return the package of a major version, or of any supported one."""
    return Package(
        title=f"PostgreSQL {version}" if version else "PostgreSQL",
        conda=f"postgresql={version or DEFAULT_POSTGRESQL}",
        apt=f"postgresql-{version}" if version else "postgresql",
        brew=f"postgresql@{version or DEFAULT_POSTGRESQL}",
    )


def folder() -> Path:
    """Return the folder of private installations, which all data folders of a user share."""
    if chosen := os.environ.get("PUNCTUAL_PROGRAMS"):
        return Path(chosen).resolve()
    if os.geteuid() == 0:  # PostgreSQL then runs as another account, which cannot enter root's home
        return Path("/var/cache/punctual")
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "punctual")  # noqa: PTH111 - never raises


def fetched_folder() -> Path | None:
    """Return the folder of private installations if it has any."""
    return folder() if any(folder().glob(f"*/{COMPLETE}")) else None


def private_programs(name: str) -> list[Path]:
    """Return the paths of a program in the private installations."""
    return [path for mark in sorted(folder().glob(f"*/{COMPLETE}")) if (path := mark.parent / "bin" / name).exists()]


def autoremovable(postgres: Path) -> str | None:
    """Return the Debian package of this program if `apt autoremove` would delete it after an upgrade of the system."""
    postgres = postgres.resolve()
    if not postgres.is_relative_to(DEBIAN_PROGRAMS):
        return None
    version = postgres.relative_to(DEBIAN_PROGRAMS).parts[0]
    try:
        has_cluster = any((DEBIAN_CLUSTERS / version).glob("*/postgresql.conf"))
        entries = APT_STATES.read_text(encoding="utf-8").split("\n\n")
    except OSError:
        return None
    name = f"postgresql-{version}"
    is_automatic = any({f"Package: {name}", "Auto-Installed: 1"} <= set(entry.splitlines()) for entry in entries)
    return name if is_automatic and not has_cluster else None


def install(packages: Sequence[Package], *, yes: bool = False) -> None:
    """Install with the first package manager that works. `yes` permits sudo without a question.

    Raise StartError with one line that names the packages.
    """
    problems = []
    for names, installer in (
        (("micromamba", "mamba", "conda"), _with_conda),
        (("apt-get",), _with_apt),
        (("brew",), _with_brew),
    ):
        if program := next(filter(None, map(shutil.which, names)), None):
            try:
                installer(program, packages, yes)
            except (StartError, OSError) as exc:
                problems.append(f"{Path(program).name}: {exc}")
            else:
                return
    raise StartError(
        f"cannot get {_titles(packages)} ({'; '.join(problems) or 'no package manager found'}). Install"
        f" `{' '.join(each.apt for each in packages)}` with apt, `{' '.join(each.brew for each in packages)}` with"
        f" Homebrew, or `{' '.join(each.conda for each in packages)}` from conda-forge."
    )


def _with_conda(program: str, packages: Sequence[Package], _yes: bool) -> None:  # noqa: FBT001
    folder().mkdir(parents=True, exist_ok=True)
    with (folder() / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a second start waits here, and then finds the work done
        for package in packages:
            if not (package.prefix / COMPLETE).exists():
                _create_environment(program, package)


def _create_environment(program: str, package: Package) -> None:
    started = package.prefix.with_name(f".{package.prefix.name}.started")
    if started.exists():
        shutil.rmtree(package.prefix, ignore_errors=True)  # of an interrupted installation
    elif os.path.lexists(package.prefix):
        raise StartError(f"{package.prefix} is in the way: move it, or set PUNCTUAL_PROGRAMS to another folder")
    _report(f"{package.title} is missing: fetching {package.conda} from conda-forge into {package.prefix}")
    started.touch()
    channel = ["--override-channels", "--channel", "conda-forge"]
    _run([program, "create", "--yes", "--prefix", str(package.prefix), *channel, package.conda])
    (package.prefix / COMPLETE).touch()
    started.unlink()


def _with_apt(_program: str, packages: Sequence[Package], yes: bool) -> None:  # noqa: FBT001
    names = [package.apt for package in packages]
    _report(f"fetching {_titles(packages)} with `apt-get install {' '.join(names)}`; this starts no system service")
    _run([*_as_root(yes=yes), "/bin/sh", "-ec", APT_SCRIPT, "sh", *names])


def _with_brew(program: str, packages: Sequence[Package], _yes: bool) -> None:  # noqa: FBT001
    names = [package.brew for package in packages]
    _report(f"fetching {_titles(packages)} with `brew install {' '.join(names)}`; this starts no system service")
    _run([program, "install", *names])


def _as_root(*, yes: bool) -> list[str]:
    """Return the words before a command that needs root. Raise StartError unless the user agrees."""
    if os.geteuid() == 0:
        return []
    if not shutil.which("sudo"):
        raise StartError("needs root, and sudo is not installed")
    if not sys.stdin.isatty():
        if not yes:
            raise StartError("needs sudo; permit it with --yes")
        return ["sudo", "--non-interactive"]
    if not yes:
        print("  Run it with sudo? [y/N] ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise StartError("sudo was declined")
    return ["sudo"]


def _run(command: Sequence[str]) -> None:
    folder().mkdir(parents=True, exist_ok=True)
    log = folder() / "install.log"
    with log.open("ab") as output, _progress(log):
        # the mask lets PostgreSQL's account read programs that root installs
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False, umask=0o22
        )
    if result.returncode:
        raise StartError(f"failed with code {result.returncode}, see {log}")


@contextmanager
def _progress(log: Path) -> Iterator[None]:
    """Report the elapsed time and the newest line of the log, regularly."""
    started, finished = time.monotonic(), threading.Event()

    def follow(lines: TextIO) -> None:
        newest = ""
        while not finished.wait(PROGRESS_INTERVAL):
            newest = next(filter(None, map(str.strip, reversed(lines.readlines()))), newest)
            if newest:  # until then, sudo may be asking for a password
                _report(f"  {time.monotonic() - started:3.0f} s  {newest:.68}")

    with log.open(encoding="utf-8", errors="replace") as file:
        file.seek(0, os.SEEK_END)
        thread = threading.Thread(target=follow, args=(file,), name="progress", daemon=True)
        thread.start()
        try:
            yield
        finally:
            finished.set()
            thread.join()


def _titles(packages: Sequence[Package]) -> str:
    return " and ".join(package.title for package in packages)


def _report(step: str) -> None:
    print(f"  {step}", file=sys.stderr, flush=True)
