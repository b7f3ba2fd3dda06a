"""Decides whether the daily backup of the service is overdue."""

import os
import subprocess
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from app import clock

FOLDER_VARIABLE = "_PUNCTUAL_BACKUP_FOLDER"
"""The variable in which the service gives the folder of its backups to its beats."""

DETAIL = "overdue_backup"
"""The key of the problem in the details of a beat's node."""

TIMER = "punctual-backup.timer"

MAX_AGE = timedelta(hours=26)
"""A day, and time for the next backup to finish."""

CHECK_INTERVAL = 60.0

REMEDY = f"Run `systemctl start punctual-backup {TIMER}`; see `journalctl -u punctual-backup`."


class Watch:
    """The backups that the service has named to this process. Without the service, there are none."""

    def __init__(self) -> None:
        self.folder = os.environ.get(FOLDER_VARIABLE)
        self.next_at = 0.0
        self.details: dict[str, str] = {}

    def announcement(self) -> dict[str, str]:
        """Return the details for this process's node."""
        if self.folder and clock.monotonic() >= self.next_at:
            self.next_at = clock.monotonic() + CHECK_INTERVAL
            with suppress(OSError, subprocess.TimeoutExpired):  # as when a backup deletes an old one meanwhile
                overdue = _find_overdue(Path(self.folder))
                self.details = {DETAIL: overdue} if overdue and not _is_timer_off() else {}
        return self.details


def _find_overdue(root: Path) -> str | None:
    for folder in (root, *sorted(root.glob("shard-*/"))):
        times = [datetime.fromtimestamp(path.stat().st_mtime, UTC) for path in folder.glob("*.dump")]
        if not times:
            return f"{folder} has no backup."
        if clock.now() - max(times) > MAX_AGE:
            return f"The newest backup in {folder} is from {max(times):%Y-%m-%d %H:%M} UTC."
    return None


def _is_timer_off() -> bool:
    """A timer that has failed was not turned off."""
    argv = ["systemctl", "is-active", TIMER]
    return subprocess.run(argv, capture_output=True, timeout=2, check=False).stdout.strip() == b"inactive"  # noqa: S603
