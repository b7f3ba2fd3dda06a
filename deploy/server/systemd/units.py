"""The files that systemd needs for the server and its daily backup."""

import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from app.monitoring import backups
from deploy import launcher
from deploy.server import locations
from deploy.server.folder import data_folder
from deploy.server.supervisor import StartError

FOLDER = Path("/etc/systemd/system")
SERVER, BACKUP, TIMER = NAMES = ("punctual.service", "punctual-backup.service", backups.TIMER)

MARK = "# Written by `punctual service install`, which replaces it. Make your changes with `systemctl edit`.\n"
"""The first line of each file. A file without it is never changed or removed."""

STOP_TIMEOUT = 60
"""Seconds for the server to stop its processes and databases, in addition to the grace period."""

PYTHON_CHANGED = 78
"""The exit code after which systemd does not restart the server. sysexits.h calls it EX_CONFIG."""

CHECK_PYTHON = f"""\
/bin/sh -c '\\
  code="import importlib.util, sys; sys.exit(0 if importlib.util.find_spec(sys.argv[1]) else {PYTHON_CHANGED})"; \\
  if [ ! -x "$$1" ] || ("$$1" -P -c "$$code" celery; [ $$? = {PYTHON_CHANGED} ]); then \\
    echo "punctual: $$1 is gone or has lost its packages, as after an upgrade of Python. $$0" >&2; \\
    exit {PYTHON_CHANGED}; \\
  fi; \\
  exec "$$@"'"""
"""Precedes a remedy and a command. It is in the unit, because no code of Punctual can run once Python has changed.

It is the main process, because RestartPreventExitStatus ignores ExecStartPre. Other failures, such as a lack of memory,
lead to a restart.
"""

ACCOUNT = """\
User={user}
WorkingDirectory={folder}
NoNewPrivileges=yes
"""

SERVER_TEXT = """\
[Unit]
Description=Punctual
Wants=network-online.target
After=network-online.target time-sync.target
RequiresMountsFor="{data}"
# never stop restarting, because a disk may be full for a long time
StartLimitIntervalSec=0
# systemd ignores these two; the commands of Punctual read them
X-Data={data}
X-Keep={keep}

[Service]
Type=notify
# PORT and all other settings are in settings.env of the data folder: see `punctual config`
ExecStart={check_python} \\
  {server}
ExecReload={reload}
{account}\
SyslogIdentifier=punctual
Restart=always
RestartSec=3
RestartPreventExitStatus={python_changed}
# the backup and the migration of an upgrade may take long
TimeoutStartSec=infinity
# signal only the main process, which lets runs finish and stops the databases last
KillMode=mixed
# the server adds PUNCTUAL_SHUTDOWN_GRACE to this limit
TimeoutStopSec={stop_timeout}
# a task that runs out of memory must not stop the other tasks
OOMPolicy=continue
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""

BACKUP_TEXT = """\
[Unit]
Description=Backup of Punctual
After=punctual.service
RequiresMountsFor="{data}"

[Service]
Type=oneshot
ExecStart={check_python} \\
  {backup}
{account}\
SyslogIdentifier=punctual-backup
Nice=10
"""

TIMER_TEXT = """\
[Unit]
Description=Daily backup of Punctual

[Timer]
OnCalendar=*-*-* 04:10
# makes up for a backup that was due while the machine was off
Persistent=true

[Install]
WantedBy=timers.target
"""


@dataclass(frozen=True, kw_only=True)
class Service:
    """The choices that the units record."""

    user: str
    folder: Path
    """The working folder, which has the user's task modules."""
    data: Path
    keep: int
    programs: Path | None = None
    """The folder with database programs that root has fetched."""


def render(service: Service) -> dict[Path, str]:
    """Return the text of each file. Raise StartError for a path that a unit cannot contain."""
    account = ACCOUNT.format(user=service.user, folder=_escape(service.folder))
    if service.programs:
        account += f'Environment="PUNCTUAL_PROGRAMS={_escape(service.programs)}"\n'
    folder = service.data / data_folder.BACKUPS
    values = {
        "account": account,
        "data": _escape(service.data),
        "server": _command_line([*command("server"), "--service", "--data", service.data]),
        "reload": _command_line([*command("reload"), "--data", service.data]),
        "backup": _command_line([*command("backup"), folder, "--keep", str(service.keep), "--data", service.data]),
        "check_python": f'{CHECK_PYTHON} \\\n  "{_python_remedy()}"',
        "python_changed": PYTHON_CHANGED,
        "keep": service.keep,
        "stop_timeout": STOP_TIMEOUT,
    }
    texts = {SERVER: SERVER_TEXT, BACKUP: BACKUP_TEXT, TIMER: TIMER_TEXT}
    if data_folder.is_joined(service.data):  # it has no database to back up
        texts = {SERVER: SERVER_TEXT}
    return {FOLDER / name: MARK + text.format(**values) for name, text in texts.items()}


def installed_program() -> list[str]:
    return [sys.executable, "-P", "-m", "punctual.cli"]


def command(name: str) -> list[str]:
    """Return the arguments for a command. Those of a package do not contain Python's version, which may change."""
    if locations.IS_INSTALLED:
        return [*installed_program(), name]
    return launcher.argv(name)


def _python_remedy() -> str:
    if locations.IS_INSTALLED:
        first = "Install Punctual into a new virtual environment"
    else:
        first = f"Delete .venv in {_escape(locations.ROOT)}, run script/setup there"
    return f"{first}, and run `punctual service install`. See Upgrade Debian in the guide Single server."


def _command_line(words: Sequence[str | Path]) -> str:
    return " ".join(f'"{word}"' if re.search(r"[ ;]", word) else word for word in map(_escape, words))


def _escape(value: str | Path) -> str:
    text = str(value)
    if re.search(r"""["'\\$]""", text) or not text.isprintable() or text.endswith(" "):
        raise StartError(f"a unit cannot name {text!r}: use a path without quotes, $, \\ and control characters")
    return text.replace("%", "%%")


def is_own(path: Path) -> bool:
    """Return whether `install` has written a file. A link is the user's, as that of `systemctl mask`."""
    return not path.is_symlink() and path.is_file() and path.read_bytes().startswith(MARK.encode())


def foreign_files() -> list[Path]:
    return [path for name in NAMES if os.path.lexists(path := FOLDER / name) and not is_own(path)]


def installed() -> Service | None:
    """Return the installed service, if there is one."""
    try:
        text = (FOLDER / SERVER).read_text(encoding="utf-8") if is_own(FOLDER / SERVER) else ""
    except PermissionError:  # another program's unit, because ours is readable for all
        return None
    values = dict(re.findall(r"^([\w-]+)=(.+)$", text.replace("%%", "%"), re.MULTILINE))
    try:
        folder, data = Path(values["WorkingDirectory"]), Path(values["X-Data"])
        return Service(user=values["User"], folder=folder, data=data, keep=int(values["X-Keep"]))
    except (KeyError, ValueError):
        return None


def service_of(data: Path) -> Service | None:
    """Return the installed service if it uses this data folder."""
    service = installed()
    return service if service and service.data == data.resolve() else None
