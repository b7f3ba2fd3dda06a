"""Records the outcomes of all pool processes, in their worker's main process, with one statement at a time."""

import threading
import time
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from app import db
from app.messages import Message
from workers.attempt import outcomes
from workers.attempt.outcomes import EndedAttempt
from workers.attempt.writer import Writer


class _Entry(NamedTuple):
    ended: EndedAttempt
    is_recorded: threading.Event

    @property
    def message(self) -> Message:
        return self.ended.message


class Recorder:
    """The outcomes wait without a time limit, because giving up would only repeat their runs."""

    def __init__(self) -> None:
        self.worker = ""
        self.writer = Writer[_Entry]("records", self._write, lambda entry: entry.is_recorded.set(), has_connection=True)
        self.writing_since: float | None = None

    def start(self, worker: str) -> None:
        self.worker = worker
        self.writer.start()

    def recording_for(self) -> float:
        """Return the seconds for which the present outcomes have been recorded, or 0."""
        since = self.writing_since
        return time.monotonic() - since if since else 0.0

    def _write(self, entries: Sequence[_Entry]) -> None:
        self.writing_since = time.monotonic()
        try:
            db.retry_while_unavailable(partial(outcomes.record, [entry.ended for entry in entries], self.worker))
        finally:
            self.writing_since = None
        for entry in entries:
            entry.is_recorded.set()


recorder = Recorder()


@db.relayed
def record(ended: Sequence[EndedAttempt], *, waits: bool) -> None:
    """Pass outcomes to the main process. With `waits`, return only when they and all earlier ones are recorded."""
    entries = [_Entry(each, threading.Event()) for each in ended]
    recorder.writer.put(entries)
    if waits and entries:
        entries[-1].is_recorded.wait()
