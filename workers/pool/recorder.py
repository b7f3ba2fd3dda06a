"""Records the output and outcomes of all pool processes, in their worker's main process."""

import threading
import time
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple
from uuid import UUID

from app import db
from app.runs.output import Row
from workers.attempt import outcomes, output
from workers.attempt.kept_connections import kept_connections
from workers.attempt.outcomes import EndedAttempt
from workers.attempt.writer import Writer


class _Entry(NamedTuple):
    ended: EndedAttempt | None
    """None if only output waits."""
    is_recorded: threading.Event

    def __str__(self) -> str:
        return f"run {self.ended.message.id}" if self.ended else "output"


class Recorder:
    """The outcomes wait without a time limit, because giving up would only repeat their runs."""

    def __init__(self) -> None:
        self.worker = ""
        self.writer = Writer[_Entry](
            "records", self._write, lambda entry: entry.is_recorded.set(), prepare=kept_connections.use_for_results
        )
        self.writing_since: float | None = None
        self.parts: dict[tuple[UUID, int, int], Row] = {}
        """The newest version of each part of output that is not stored yet."""
        self.parts_lock = threading.Lock()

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
            with self.parts_lock:  # all at once, because a reused part needs the stretch with its old text
                parts, self.parts = list(self.parts.values()), {}
            # first, so that a run which has ended has all its output
            db.retry_while_unavailable(partial(output.store, parts))
            ended = [entry.ended for entry in entries if entry.ended]
            db.retry_while_unavailable(partial(outcomes.record, ended, self.worker))
        finally:
            self.writing_since = None
        for entry in entries:
            entry.is_recorded.set()


recorder = Recorder()


@db.relayed
def record_output(parts: list[Row]) -> None:
    """Pass output to the main process."""
    with recorder.parts_lock:
        recorder.parts.update({part.key: part for part in parts})
    if not recorder.writer.pending:
        recorder.writer.put([_Entry(None, threading.Event())])


@db.relayed
def record(ended: Sequence[EndedAttempt], *, waits: bool) -> None:
    """Pass outcomes to the main process. With `waits`, return only when they and all earlier ones are recorded."""
    entries = [_Entry(each, threading.Event()) for each in ended]
    recorder.writer.put(entries)
    if waits and entries:
        entries[-1].is_recorded.wait()
