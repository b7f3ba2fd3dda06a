"""The account that the service and its tasks run as. It is never root."""

import os
import pwd
import subprocess
from contextlib import suppress
from pathlib import Path

from deploy.server.folder import data_folder
from deploy.server.stores import packages
from deploy.server.supervisor import StartError, data_files
from deploy.server.systemd import units

DEFAULT = "punctual"
CREATE = (
    *("useradd", "--system", "--user-group", "--create-home"),
    *("--home-dir", f"/var/lib/{DEFAULT}", "--shell", "/usr/sbin/nologin", DEFAULT),
)


def find(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(name)
    except KeyError:
        return None


def choose(name: str | None, data: Path, folder: Path) -> str:
    """Return `name`, else the owner of the data or of the working folder, else DEFAULT. May raise StartError."""
    if name is None:
        name = DEFAULT
        owner = (data if data.exists() else folder).stat().st_uid
        with suppress(KeyError):
            name = pwd.getpwuid(owner).pw_name if owner else DEFAULT
    account = find(name)
    if account is None and name != DEFAULT:
        raise StartError(f"--user: there is no account {name}. Create it, or omit --user")
    if account and account.pw_uid == 0:
        raise StartError("--user: tasks must not run as root. Name another account, or omit --user")
    if is_new_machine(data):  # the installation hands it over
        return name
    if data.exists() and (account is None or files_of_others(data, account.pw_uid)):
        creation = "" if account else f"{' '.join(CREATE)} && "
        raise StartError(
            f"{data} has files that do not belong to the account {name}, and the service never runs as root."
            f" Stop the server, and run: {creation}chown -R {name}: {data}"
        )
    return name


def is_new_machine(data: Path) -> bool:
    """Return whether root has joined with this folder, and it contains nothing of the user's."""
    if not data_folder.is_joined(data) or data.stat().st_uid != 0:
        return False
    own = {data_folder.JOIN_FILE, data_folder.SETTINGS, data_files.LOCK, ".gitignore", data_folder.LOGS}
    own |= {data_folder.WORKER_LOG, data_folder.WORKER_LOG + data_folder.PREVIOUS_LOG_SUFFIX, "setup.lock"}
    return all(str(path.relative_to(data)) in own for path in data.rglob("*"))


def files_of_others(data: Path, uid: int) -> list[Path]:
    """Return the data folder and Punctual's files in it, as far as they belong to other accounts."""
    names = [*data_folder.COMMON_FILES, data_folder.LOGS, data_folder.BACKUPS, f"{data_folder.BACKUPS}/lock"]
    names += [data_folder.MACHINES, data_folder.JOIN_FILE]
    names += [name for files in data_folder.SERVER_FILES.values() for name in files]
    found = []
    for path in (data, *(data / name for name in names)):
        with suppress(OSError):
            if not path.is_symlink() and path.stat().st_uid != uid:
                found.append(path)
    return found


def check_access(name: str, folder: Path, data: Path) -> None:
    """Raise StartError unless the account can reach the folders and run Punctual. Only root can call this."""
    account = find(name) or pwd.getpwnam("nobody")  # a new account has the same rights
    parent = next(path for path in data.parents if path.exists())
    commands = {f"enter {path}": ["/bin/sh", "-c", 'cd "$0"', str(path)] for path in (folder, parent)}
    commands[f"run {units.command('backup')[0]}"] = [*units.command("backup"), "--help"]
    for action, argv in commands.items():
        if not _succeeds(argv, account):
            raise StartError(
                f"the account {name} cannot {action}. Install Punctual with the system's Python in a folder that it"
                " can read, such as /srv/punctual, and run this command there"
            )


def _succeeds(argv: list[str], account: pwd.struct_passwd) -> bool:
    groups = os.getgrouplist(account.pw_name, account.pw_gid)
    try:
        subprocess.run(
            argv,
            user=account.pw_uid,
            group=account.pw_gid,
            extra_groups=groups,
            cwd="/",
            env={"PATH": os.defpath},
            capture_output=True,
            check=True,
        )
    except (OSError, subprocess.CalledProcessError):
        return False
    return True


def leave_root(data: Path) -> None:
    """If root runs a command on the service's data, continue as the service's account.

    The service could not change files that root creates. And its tasks can edit the settings, which must therefore
    never reach a program that root runs.
    """
    service = units.service_of(data) if os.geteuid() == 0 else None
    account = find(service.user) if service else None
    if account is None:
        return
    os.environ["HOME"] = account.pw_dir
    if programs := packages.fetched_folder():
        os.environ["PUNCTUAL_PROGRAMS"] = str(programs)
    os.initgroups(account.pw_name, account.pw_gid)
    os.setgid(account.pw_gid)
    os.setuid(account.pw_uid)
