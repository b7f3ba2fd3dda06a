"""Runs of one target that an event loop has claimed together, as the worker's main process sees them."""

import time
from collections import Counter
from collections.abc import Sequence
from typing import Any
from uuid import UUID, uuid4

from app import messages
from app.messages import Message, RunReference


def describe(runs: Sequence[Message]) -> dict[str, Any]:
    """Return the report with which an event loop announces a group."""
    first = runs[0]
    report: dict[str, Any] = {"id": str(uuid4()), "target": first.target, "queue": first.queue, "keys": []}
    if len(runs) == 1:  # so that Celery's tools can find and show the run
        report |= {"id": str(first.id), "args": first.args, "kwargs": first.kwargs}
    for message in runs:
        reference = message.reference
        slot = messages.format_time(reference.slot)
        report["keys"].append(f"{reference.task.hex} {reference.run.hex} {slot} {reference.attempt}")
    return report


class Group:
    """A run is identified by its position. Its reference is decoded only on demand, because most runs end before."""

    def __init__(self, report: dict[str, Any]) -> None:
        self.id: str = report["id"]
        self.target: str = report["target"]
        self.queue: str = report["queue"]
        self.keys: list[str] = report["keys"]
        self.args: list[Any] = report.get("args", [])
        self.kwargs: dict[str, Any] = report.get("kwargs", {})
        self.claimed_at = time.monotonic()
        self.unfinished = set(range(len(self.keys)))
        self.verdicts = Counter[int]()
        """How many heartbeats have answered that a run must stop."""
        self.error: str | None = None
        """The type of the last exception, if any run failed."""
        self.seconds: float | None = None
        """The time from the claim to the end of the last run, once that has ended."""
        self.request: Any = None
        """Stands for the runs in Celery, from the report of their start to that of their end."""
        self.is_shown = False
        """Whether Celery has reported the end."""
        self._decoded: dict[int, RunReference] = {}

    @property
    def first_attempt(self) -> int:
        """The number of the first run's attempt."""
        return int(self.keys[0].rpartition(" ")[2])

    def references(self) -> dict[int, RunReference]:
        """Return the runs that have not ended, by position."""
        positions = tuple(self.unfinished)  # another thread removes them
        for position in positions:
            if position not in self._decoded:
                self._decoded[position] = _decode(self.keys[position])
        return {position: self._decoded[position] for position in positions}


def _decode(key: str) -> RunReference:
    task, run, slot, attempt = key.split()
    return RunReference(task=UUID(task), run=UUID(run), slot=messages.parse_time(slot), attempt=int(attempt))
