"""A thread that writes to PostgreSQL for many runs at once, so that only one statement is in flight."""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

log = logging.getLogger(__name__)

Item = TypeVar("Item")


class Writer(threading.Thread, Generic[Item]):
    """Collects runs and writes them together: each call of `write` receives all runs since the previous call.

    After an error, each run is written alone. If that fails too, `give_up` is called with the run. The thread waits
    `interval` seconds after each call. `prepare` is called once, in the new thread.
    """

    def __init__(
        self,
        name: str,
        write: Callable[[Sequence[Item]], None],
        give_up: Callable[[Item], None],
        interval: float = 0.0,
        *,
        prepare: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(name=name, daemon=True)
        self.write = write
        self.give_up = give_up
        self.interval = interval
        self.prepare = prepare
        self.pending: deque[Item] = deque()
        self.wake = threading.Event()

    def put(self, items: Sequence[Item]) -> None:
        self.pending += items
        if not self.wake.is_set():
            self.wake.set()

    def run(self) -> None:
        self.prepare()
        while True:
            self.wake.wait()
            self.wake.clear()
            # take a fixed number, because other threads add more meanwhile
            if items := [self.pending.popleft() for _ in range(len(self.pending))]:
                self._write(items)
                time.sleep(self.interval)

    def _write(self, items: Sequence[Item]) -> None:
        try:
            self.write(items)
        except Exception as exc:
            if len(items) == 1:
                log.exception("cannot write the %s of %s, giving up", self.name, items[0])
                self.give_up(items[0])
                return
            log.warning("cannot write the %s of %d runs together, trying each alone: %r", self.name, len(items), exc)
            for each in items:
                self._write([each])
