"""Reads the content of backups."""

import subprocess

from deploy.server.backups import backup
from deploy.server.stores import postgres_tools


def content(url, folder):
    """Make a backup, and return its content as SQL."""
    backup_path = backup.make_backup(url, folder)
    programs = postgres_tools.installed("pg_restore")
    command = [programs[max(programs)], "--file=-", backup_path]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout
