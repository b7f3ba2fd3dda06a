"""Drops the messages of runs that were cancelled while they waited in the app's queue."""

import time
from collections.abc import Iterable, Mapping
from typing import Any

from celery.worker import state

from punctual.celery.execution.spawning import MAX_CANCELLED_RUNS, Channels

FIRST_ANSWER_TIMEOUT = 2.0
"""Seconds for which the first run of a worker waits for the list of cancelled runs."""


class CancelledRuns:
    """The attempts that Punctual's answers have named. The helper process adds them, and the main one reads them."""

    def __init__(self, channels: Channels) -> None:
        self.runs: dict[str, None] = {}
        self.memory = channels.cancelled_runs
        self.is_known = channels.has_answer

    def add(self, runs: Iterable[str]) -> None:
        if new := [run for run in runs if run not in self.runs]:
            self.runs = dict.fromkeys([*self.runs, *new][-MAX_CANCELLED_RUNS:])
            lines = "".join(f"{run}\n" for run in self.runs).encode()
            self.memory[: len(lines)] = lines  # if the main process misses a run meanwhile, its claim is refused
        self.is_known[0] = 1

    def revoke(self, reference: Mapping[str, Any], message_id: str) -> None:
        """Let Celery drop a message if its run is cancelled."""
        end = time.monotonic() + FIRST_ANSWER_TIMEOUT
        while not self.is_known[0] and time.monotonic() < end:
            time.sleep(0.02)
        self.is_known[0] = 1  # Punctual may be unavailable
        if self._has(reference):
            state.revoked.add(message_id)

    def forget(self, reference: Mapping[str, Any], message_id: str) -> None:
        """Accept the id of a dropped message again, because all runs of a deferred call share it."""
        if self._has(reference):
            state.revoked.discard(message_id)

    def _has(self, reference: Mapping[str, Any]) -> bool:
        line = f"{reference['run']}/{reference['attempt']}\n"  # a manual retry has the same run
        return self.memory.find(line.encode(), 0, self.memory.find(b"\0", 0)) >= 0
