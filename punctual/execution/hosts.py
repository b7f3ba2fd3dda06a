"""Remembers the servers that do not answer, so that a dead machine costs a process its timeout only once.

A thread checks whether such a server is back, so no caller waits for that timeout again. A fork inherits the memory.
"""

import math
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import TypeVar

Address = TypeVar("Address")

SLOW_FAILURE = 1.0
"""Seconds from which a failed call counts as a timeout. The error does not show that: it may be "No route to host"."""

CHECK_INTERVAL = 1.0
"""Seconds between the starts of two checks of a failed host that a caller needs."""

SPARE_CHECK_INTERVAL = 30.0
"""Seconds between two checks of a failed host while another host answers."""

CHECK_WAIT = 0.25
"""Seconds from the start of a check for which callers wait for it, because the host may have been back for long."""


class Host:
    """One server. It has no lock, which a fork could inherit. Racing threads at worst start two checks."""

    def __init__(self) -> None:
        self.has_failed = False
        self.reason = ""
        """The text of the last error."""
        self.is_replaced = False
        """Whether another host has answered in its place since it failed."""
        self._check: Callable[[], object] = lambda: None
        self._checker: threading.Thread | None = None
        self._checked_at = -math.inf
        self._failed_at = -math.inf

    def fail(self, error: Exception, check: Callable[[], object]) -> None:
        """Treat the host as failed until `check` returns without an error. `check` must have a timeout."""
        self._check, self._failed_at = check, time.monotonic()
        self.reason = str(error)
        self.has_failed = True

    def recover(self) -> None:
        self.has_failed = self.is_replaced = False

    def is_usable(self) -> bool:
        """Return whether a call is worth trying. Wait for CHECK_WAIT at most."""
        self.start_check()
        if self.has_failed and self._checker and self._checker.is_alive():
            self._checker.join(max(0.0, self._checked_at + CHECK_WAIT - time.monotonic()))
        return not self.has_failed

    def start_check(self) -> None:
        """Check a failed host in the background, unless a check is running or has just begun."""
        if not self.has_failed or time.monotonic() < self._checked_at + CHECK_INTERVAL:
            return
        if self._checker and self._checker.is_alive():  # false after a fork
            return
        self._checked_at = time.monotonic()
        checker = self._checker = threading.Thread(target=self._run_check, name="host-check", daemon=True)
        checker.start()

    def start_spare_check(self) -> None:
        """Check a failed host now and then, so that it regains its place in the order of the URL."""
        if time.monotonic() >= self._failed_at + SPARE_CHECK_INTERVAL:
            self.start_check()

    def _run_check(self) -> None:
        try:
            self._check()
        except Exception as exc:  # noqa: BLE001 - each driver raises other errors
            self.reason, self._failed_at = str(exc), time.monotonic()
        else:
            self.recover()


_known: dict[Hashable, Host] = {}


def get(*key: Hashable) -> Host:
    """Return the state of a server. The key must contain everything that decides whether its check succeeds."""
    return _known.get(key) or _known.setdefault(key, Host())


def was_slow(started_at: float) -> bool:
    """Return whether a call that has just failed counts as a timeout."""
    return time.monotonic() - started_at >= SLOW_FAILURE


def worth_trying(addresses: Sequence[Address], host_of: Callable[[Address], Host]) -> Iterator[Address]:
    """Yield the addresses whose hosts have not failed, in their order. Then yield those whose hosts are back."""
    failed = []
    for address in addresses:
        if host_of(address).has_failed:
            host_of(address).start_spare_check()
            failed.append(address)
        else:
            yield address
    for address in failed:  # all at once, so that the waits do not add up
        host_of(address).start_check()
    for address in failed:
        if host_of(address).is_usable():
            yield address
