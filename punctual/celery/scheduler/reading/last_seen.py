"""Keeps the entries whose calls this process sends, because the app may delete one after its slot was fired."""

import time
from collections.abc import Collection
from typing import Generic, TypeVar

Entry = TypeVar("Entry")

RETENTION = 900.0
"""Seconds for which a deleted entry is kept. A run waits less long for its call to be sent."""


class LastSeen(Generic[Entry]):
    """The thread that scans changes it, and the thread that sends calls only looks up single keys."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.vanished_at: dict[str, float] = {}

    def note_scan(self, keys: Collection[str]) -> None:
        now = time.monotonic()
        self.vanished_at = {key: self.vanished_at.get(key, now) for key in self.entries if key not in keys}
        for key, at in self.vanished_at.items():
            if now - at > RETENTION:
                del self.entries[key]
