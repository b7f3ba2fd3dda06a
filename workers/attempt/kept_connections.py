"""A worker's connections for leases and results. It claims nothing without them.

Otherwise a full PostgreSQL could refuse them after the claim. The run would count as lost, and be executed again.
"""

import mmap
import time

from app import db, errors
from app.db import pools

MAX_WAIT = 1.0
"""Seconds for which an event loop waits for the connections before it leaves its runs to the sweep."""

POLL_INTERVAL = 0.02


class KeptConnections:
    """The main process opens them, and its event loops see whether they are open."""

    def __init__(self) -> None:
        self.reserved: dict[str, db.ReservedConnection] = {}
        self.shared: bytearray | mmap.mmap = bytearray(1)

    @property
    def are_missing(self) -> bool:
        return bool(self.shared[0])

    def reserve(self) -> None:
        """Require the connections from now on. Call this before the event loops start."""
        self.reserved = {purpose: db.ReservedConnection() for purpose in ("leases", "results")}
        # not at the import, because `punctual server` forks all its workers from one process
        self.shared = mmap.mmap(-1, 1)
        pools.share_refusals()
        self.shared[0] = True

    def use_for_leases(self) -> None:
        self.reserved["leases"].use()

    def use_for_results(self) -> None:
        self.reserved["results"].use()

    def open(self) -> None:
        """Open them, or keep them open. Call this in the main process before each claim. May raise Unavailable."""
        try:
            for each in self.reserved.values():
                each.open()
        except errors.Unavailable:
            self.shared[0] = True
            raise
        self.shared[0] = False

    def require(self) -> None:
        """Raise Unavailable unless they are open. Wait briefly, because a first message races with their opening."""
        end = time.monotonic() + MAX_WAIT
        while self.are_missing:
            if time.monotonic() > end:
                raise errors.Unavailable
            time.sleep(POLL_INTERVAL)


kept_connections = KeptConnections()
