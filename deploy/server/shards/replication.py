"""The ties that a copy of a server keeps with its source: the archive of the log, and a replication slot."""

import posixpath
import re
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any, NamedTuple

from app.errors import Fault

Execute = Callable[[str], Iterable[Any]]


class Archive(NamedTuple):
    """How a server archives its log."""

    system: int
    """Equal for a server and its physical copies."""
    started_at: datetime
    """Differs between two servers."""
    method: str
    """Its archive_library or archive_command. It may contain a password, so never show it."""

    @property
    def folders(self) -> set[str]:
        """The places in which the command names the archived file."""
        paths = re.findall(r"""([^\s'"<>=;&|]*/)[^\s/]*%f""", self.method)
        return {posixpath.normpath(path) for path in paths}

    def may_be_shared_with(self, other: "Archive") -> bool:
        if self.started_at == other.started_at:  # two databases of one server
            return False
        if self.folders or other.folders:
            return bool(self.folders & other.folders)
        # Such a tool has its own settings, and rejects the log of an unrelated server.
        return self.system == other.system and self.method.split() == other.method.split()


def read_archive(execute: Execute) -> Archive | None:
    """Return None if a server archives nothing."""
    for row in execute(_ARCHIVE):
        archive = Archive(*row)
        if archive.method.strip() not in {"", "true", "/bin/true", "/usr/bin/true", ":"}:
            return archive
    return None


def find_unused_slots(execute: Execute) -> list[Fault]:
    """Return the replication slots without a standby. The promotion of a standby leaves its slot behind."""
    found = []
    for name, size in execute(_UNUSED_SLOTS):
        text = f"no standby uses the replication slot {name}, which keeps {size} of log and can fill the disk"
        remedy = f"If its standby is now a shard, run SELECT pg_drop_replication_slot('{name}') there as a superuser"
        found.append(Fault(text, remedy))
    return found


# PostgreSQL 14 has no archive_library.
_ARCHIVE = """
    SELECT system_identifier, pg_postmaster_start_time(),
        coalesce(nullif(current_setting('archive_library', true), ''), current_setting('archive_command'))
    FROM pg_control_system() WHERE current_setting('archive_mode') <> 'off'
"""

_UNUSED_SLOTS = """
    SELECT slot_name, pg_size_pretty(coalesce(pg_current_wal_lsn() - restart_lsn, 0)) FROM pg_replication_slots
    WHERE slot_type = 'physical' AND NOT active AND NOT pg_is_in_recovery() ORDER BY slot_name
"""
