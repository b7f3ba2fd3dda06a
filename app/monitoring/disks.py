"""Decides whether the disk of a data folder is nearly full. The beats of `punctual server` and `doctor` ask here."""

import json
import os
import shutil
import socket
from contextlib import suppress
from pathlib import Path

FOLDERS_VARIABLE = "_PUNCTUAL_WATCHED_FOLDERS"
"""The variable in which `punctual server` gives the folders of its data to its beats, as a list in JSON."""

DETAIL = "disk_shortage"
"""The key of a shortage in the details of a beat's node."""

FREE_SHARE = 0.1
MIN_LIMIT, MAX_LIMIT = 100_000_000, 1_000_000_000
"""A disk is nearly full with less than FREE_SHARE of its bytes free. These are the bounds of that number."""

MIN_FREE_FILES = 1_000

RECOVERY_FACTOR = 1.25
"""A shortage ends only this far above the limit, so that a disk near the limit does not notify again and again."""

REMEDY = (
    "Enlarge the disk, move old backups away, or lower PUNCTUAL_RETENTION_DAYS."
    " Never delete files in postgresql/ or redis/."
)


def find_shortage(folder: Path, *, was_short: bool = False) -> str | None:
    """Return a sentence if the disk is nearly full. It has no current number, because each change would be notified.

    May raise OSError.
    """
    factor = RECOVERY_FACTOR if was_short else 1.0
    usage = shutil.disk_usage(folder)
    limit = min(max(usage.total * FREE_SHARE, MIN_LIMIT), MAX_LIMIT)
    subject = f"The disk of {folder} on {socket.gethostname()} is nearly full"
    if usage.free < limit * factor:
        return f"{subject}: its free space has fallen below {limit / 1e6:.0f} MB."
    if lacks_files(folder, factor):
        return f"{subject}: it has almost no inodes left for new files."
    return None


def lacks_files(folder: Path, factor: float = 1.0) -> bool:
    status = os.statvfs(folder)
    has_limit = status.f_files > 0  # some file systems report 0
    return has_limit and status.f_favail < MIN_FREE_FILES * factor


class Watch:
    """The disks that `punctual server` has named to this process. Without a server, there are none."""

    def __init__(self) -> None:
        folders = json.loads(os.environ.get(FOLDERS_VARIABLE, "[]"))
        self.shortages: dict[Path, str | None] = dict.fromkeys(map(Path, folders))

    def announcement(self) -> dict[str, str]:
        """Measure the disks, and return the details for this process's node."""
        for folder, previous in self.shortages.items():
            with suppress(OSError):  # the folder belongs to an embedded server that is not in use
                self.shortages[folder] = find_shortage(folder, was_short=previous is not None)
        for shortage in self.shortages.values():
            if shortage:
                return {DETAIL: shortage}
        return {}
