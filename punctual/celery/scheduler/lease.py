"""The thread that asks Punctual whether this process may copy the schedule."""

import contextlib
import logging
import os
import secrets
import socket
import threading
import time
from typing import Any

from punctual import _http
from punctual.client import Client
from punctual.errors import PunctualError

RENEW_INTERVAL = 1.0

MAX_STEP_DURATION = 120.0
"""Seconds after which a process that hangs in the app's database leaves the lease to another one."""

log = logging.getLogger(__name__)


class Lease(threading.Thread):
    """Has its own thread, because a reading may take longer than the lease.

    `is_held` may be out of date. That does no harm, because Punctual checks the holder of each request.
    """

    def __init__(self, client: Client, owner: str) -> None:
        super().__init__(name="punctual-lease", daemon=True)
        self.client = client
        self.owner = owner
        self.process = f"{socket.gethostname()[:200]}:{os.getpid()}:{secrets.token_hex(3)}"
        self.started_at = self.stepped_at = time.monotonic()
        self.resting_until = 0.0
        self.is_held = False
        self.stopping = threading.Event()
        self.status = ""

    def run(self) -> None:
        while not self.stopping.is_set():
            now = time.monotonic()
            if now - self.stepped_at < MAX_STEP_DURATION and now >= self.resting_until:
                self.renew()
            self.stopping.wait(RENEW_INTERVAL)
        if self.is_held:
            with contextlib.suppress(PunctualError):  # it expires anyway
                self._ask(is_leaving=True)

    def rest(self, seconds: float) -> None:
        """Let the lease expire, so that a process that can read the schedule takes it."""
        self.resting_until = time.monotonic() + seconds
        self.is_held = False

    def renew(self) -> None:
        try:
            lease = self._ask()
        except PunctualError as exc:
            self._log(logging.WARNING, f"cannot reach the schedule {self.owner} in Punctual, retrying: {exc}")
            return
        self.is_held = lease["holder"] == self.process and not lease["released_at"]
        if lease["released_at"]:
            self._log(logging.WARNING, f"the app's own scheduler has taken {self.owner} back; restart to follow it")
        elif self.is_held:
            self._log(logging.INFO, f"copying the schedule {self.owner} to Punctual")
        else:
            self._log(logging.INFO, f"standing by, because {lease['holder']} copies the schedule {self.owner}")

    def _ask(self, *, is_leaving: bool = False) -> Any:
        age = round(time.monotonic() - self.started_at, 3)
        return post(self.client, self.owner, "lease", {"process": self.process, "age": age, "is_leaving": is_leaving})

    def _log(self, level: int, status: str) -> None:
        if status != self.status:
            log.log(level, "%s", status)
        self.status = status


def post(client: Client, owner: str, action: str, body: Any) -> Any:
    """Send a request about a source. It has no idempotency key, because Punctual would store each response."""
    return client.send(_http.Request(method="POST", path=f"/sources/{owner}/{action}", body=body, is_repeatable=False))
