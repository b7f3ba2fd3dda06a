"""Finds the address and the key of the server whose folder is the current one."""

import os
import shlex
import stat
from pathlib import Path
from typing import NamedTuple

from punctual.text import text_files

PATHS = (Path(".data/client.env"), Path("client.env"))
"""The file that `punctual server` writes, as seen from the folder where it starts, and from its data folder."""

JOIN_FILE = "punctual-membership.txt"
"""The file that makes a data folder a joined machine."""


class Access(NamedTuple):
    url: str
    key: str

    def is_at(self, url: str) -> bool:
        """Return whether an address names this server. Its key must never go to another one."""
        return url.rstrip("/").removesuffix("/api/v1") == self.url.removesuffix("/api/v1")


def find() -> Access | None:
    """Return the access to the server here, unless the environment has a key, which is meant for its own server."""
    if "PUNCTUAL_KEY" in os.environ or "PUNCTUAL_KEY_FILE" in os.environ:
        return None
    for path in PATHS:
        if access := read(path):
            return access
    return None


def find_joined() -> Path | None:
    """Return the data folder of the joined machine here, unless the environment has a key for a server."""
    if "PUNCTUAL_KEY" in os.environ or "PUNCTUAL_KEY_FILE" in os.environ:
        return None
    return next((path.parent for path in PATHS if os.path.lexists(path.with_name(JOIN_FILE))), None)


def read(path: Path) -> Access | None:
    """Return the access in a server's `client.env`."""
    values = _read(path)
    if values.get("PUNCTUAL_URL") and values.get("PUNCTUAL_KEY"):
        return Access(values["PUNCTUAL_URL"], values["PUNCTUAL_KEY"])
    return None


def _read(path: Path) -> dict[str, str]:
    """Return the variables of a private file. Another one, as from a cloned repository, could name a foreign server."""
    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode) or mode & (stat.S_IRWXG | stat.S_IRWXO):
            return {}
        words = shlex.split(text_files.read(str(path), max_bytes=text_files.MIB))
    except (OSError, ValueError):
        return {}
    return dict(word.split("=", 1) for word in words if "=" in word)
