"""A thread that repeats one piece of work until it is stopped."""

import logging
import threading
from collections.abc import Callable

from app.telemetry import outages


class Routine(threading.Thread):
    """Calls `work`, pauses for `interval` seconds, and repeats. An error is logged once, and never ends the thread.

    - `retry_interval` replaces the pause after an error.
    - `pauses_first` puts a pause before the first turn.
    - `prepare` is called once, in the new thread.
    - `title` names the work in log lines, if the thread's name does not fit.
    """

    def __init__(
        self,
        name: str,
        interval: float,
        work: Callable[[], object],
        log: logging.Logger,
        *,
        retry_interval: float | None = None,
        pauses_first: bool = False,
        prepare: Callable[[], object] = lambda: None,
        title: str = "",
    ) -> None:
        super().__init__(name=name, daemon=True)
        self.interval = interval
        self.work = work
        self.outage = outages.Outage(log)
        self.retry_interval = retry_interval
        self.pauses_first = pauses_first
        self.prepare = prepare
        self.title = title or name
        self.stopping = threading.Event()

    def run(self) -> None:
        self.prepare()
        pause = self.next_pause() if self.pauses_first else 0.0
        while not self.stopping.wait(pause):
            has_succeeded = self.turn()
            pause = self.next_pause()
            if not has_succeeded and self.retry_interval is not None:
                pause = self.retry_interval

    def turn(self) -> bool:
        """Do the work once. Return whether it ended without an error."""
        has_succeeded = False
        with self.outage.log_errors(self.title):
            self.work()
            has_succeeded = True
        return has_succeeded  # noqa: RET504 - log_errors may end the block early

    def next_pause(self) -> float:
        """Return the seconds until the next turn. A subclass may vary them."""
        return self.interval

    def stop(self) -> None:
        """End the thread after its present turn, without waiting for that."""
        self.stopping.set()
