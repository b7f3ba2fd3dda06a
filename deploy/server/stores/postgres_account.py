"""The account that the embedded PostgreSQL runs as. PostgreSQL refuses to run as root.

The account reaches its data and programs even below a private folder such as root's home, whose permissions stay.
"""

import os
import pwd
import stat
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from deploy.server.supervisor import StartError

OPENED_FOLDER = Path("/proc/self/fd/9")
"""The path of the folder that OPEN_FOLDER has opened. It does not pass through the parents of that folder."""

# It leaves the folder, because PostgreSQL before 16 returns to its working folder by the real path.
OPEN_FOLDER = 'exec 9<. && cd / && exec "$@"'

# PostgreSQL finds its own files by their real paths. In a mount namespace that no other process sees, this replaces a
# private folder with an empty one, and mounts only the folder with the programs into it.
MOUNT_PROGRAMS = """
private=$1 programs=$2 uid=$3 gid=$4
shift 4
exec 8<"$programs"
mount --no-mtab -t tmpfs -o mode=755 none "$private"
(umask 022 && mkdir -p "$programs")
mount --no-mtab --no-canonicalize --rbind /proc/self/fd/8 "$programs"
exec setpriv --reuid "$uid" --regid "$gid" --clear-groups "$@" 8<&-
"""


@dataclass(frozen=True, kw_only=True)
class Command:
    """Arguments, and the account to start them as. Without a user, the process keeps that of its parent."""

    argv: Sequence[str]
    user: int | None = None
    group: int | None = None

    def run(self, cwd: Path, env: dict[str, str]) -> subprocess.CompletedProcess[str]:
        """Run the command and capture its output. May raise OSError."""
        return subprocess.run(
            self.argv,
            check=False,
            cwd=cwd,
            env=env,
            user=self.user,
            group=self.group,
            extra_groups=None if self.user is None else [],
            capture_output=True,
            text=True,
            start_new_session=True,
        )

    def succeeds(self) -> bool:
        try:
            return self.run(Path("/"), {"PATH": os.defpath}).returncode == 0
        except OSError:
            return False


@dataclass(frozen=True, kw_only=True)
class Account:
    """The account that PostgreSQL runs as."""

    uid: int
    gid: int

    @classmethod
    def of(cls, folder: Path) -> Self:
        """Return the account for the data in `folder`: that of this process, or another one if that is root."""
        if os.geteuid() != 0:
            return cls(uid=os.geteuid(), gid=os.getegid())
        if folder.exists() and folder.stat().st_uid != 0:
            return cls(uid=folder.stat().st_uid, gid=folder.stat().st_gid)
        nobody = pwd.getpwnam("nobody")
        return cls(uid=nobody.pw_uid, gid=nobody.pw_gid)

    @property
    def is_other(self) -> bool:
        return self.uid != os.geteuid()

    def can_enter(self, folder: Path) -> bool:
        if not self.is_other:
            return True
        return Command(argv=["/bin/sh", "-c", 'cd "$0"', str(folder)], user=self.uid, group=self.gid).succeeds()

    def can_run(self, program: Path) -> bool:
        return not self.is_other or self.command(program.resolve(), ["--version"]).succeeds()

    def path_to(self, folder: Path) -> Path:
        """Return the path by which a command that starts in `folder` reaches it. May raise StartError."""
        if self.can_enter(folder):
            return folder
        if not OPENED_FOLDER.parent.is_dir():
            raise StartError(
                f"PostgreSQL refuses to run as root, and other accounts cannot enter {folder}:"
                " choose another folder with --data, start as another user, or set DATABASE_URL"
            )
        return OPENED_FOLDER

    def command(self, program: Path, arguments: Sequence[str]) -> Command:
        """Return the command that runs a program as this account. The arguments may contain paths of `path_to`."""
        argv = [str(program), *arguments]
        if not self.is_other:
            return Command(argv=argv)
        if str(OPENED_FOLDER) in argv:
            argv = ["/bin/sh", "-c", OPEN_FOLDER, "sh", *argv]
        private = [path for path in program.parents[1:] if not path.stat().st_mode & stat.S_IXOTH]
        if not private or self.can_enter(program.parent):
            return Command(argv=argv, user=self.uid, group=self.gid)
        innermost, outermost = private[0], private[-1]
        programs = next(path for path in program.parents if path.parent == innermost)
        script = ["/bin/sh", "-ec", MOUNT_PROGRAMS, "sh", str(outermost), str(programs), str(self.uid), str(self.gid)]
        return Command(argv=["unshare", "--mount", "--propagation", "private", *script, *argv])
