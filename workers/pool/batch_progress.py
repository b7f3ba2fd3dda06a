"""The progress of a batch, in memory that a child process shares with its worker, so that the worker can read the
progress after the child's death.

A child that is killed during a batch loses its state: the current run and the outcomes that are not recorded yet. The
worker reads both here, records the finished runs, and requeues the others.

Each process of the pool has one page, which only that process writes. If the page changes while the worker reads it,
the worker reads it again. Fields that belong together are first packed into separate bytes and then copied to the page
in one step. `pack_into` would first fill the page's fields with zeros, and the worker could read a run that started in
1970.
"""

import json
import mmap
import os
import struct
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, Self
from uuid import UUID

from billiard.process import current_process

from app.enums import Reason
from workers.attempt.outcomes import Outcome

PAGE_COUNT = 512
"""The number of pages, which is more than a worker has processes. Unused pages cost nothing, because the system only
allocates memory that is written."""

PAGE_SIZE = 128 * 1024

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_HEAD = struct.Struct("=16sqdqqqq")
"""Job id; process id; latest start of the run after the next; position of the next run; position and
start of the last started run; length of the outcomes."""
_NUMBERS = struct.Struct("=qq")
_NUMBER = struct.Struct("=q")
_TIME_AND_NUMBER = struct.Struct("=dq")
_ID, _NEXT, _STARTED, _LENGTH = 0, 24, 40, 56
"""Offsets of fields in _HEAD: job id, the two about the next run, position of the last started run, length of the
outcomes."""

MAX_TRIES = 100
"""Attempts to read a page that keeps changing. A run takes longer than one attempt."""

_memory = mmap.mmap(-1, PAGE_COUNT * PAGE_SIZE)
"""Created before the pool forks, so that all processes share it."""


class EndedRun(NamedTuple):
    """A run of the message that has ended: its position, its start and end by PostgreSQL's clock, and its outcome."""

    position: int
    started_at: datetime
    finished_at: datetime
    outcome: Outcome

    def encode(self) -> bytes:
        times = _to_microseconds(self.started_at), _to_microseconds(self.finished_at)
        return json.dumps([self.position, *times, *self.outcome]).encode() + b"\n"

    @classmethod
    def decode(cls, text: bytes) -> Self:
        position, started_at, finished_at, result, reason, *others = json.loads(text)
        outcome = Outcome(result, reason and Reason(reason), *others)
        return cls(position, _from_microseconds(started_at), _from_microseconds(finished_at), outcome)


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The progress of a child process in a batch.

    `next` is the position of the run that the child starts next or has just started. `started_position` is the position
    of the last run that it has started, or -1 if there is none.
    """

    start_by: float
    """The runs after `next` do not start later than this, on the monotonic clock."""
    next: int
    started_position: int
    started_at: datetime
    ended_runs: list[EndedRun]

    @property
    def has_ended(self) -> bool:
        """Whether the last run that was started has ended."""
        return any(run.position == self.started_position for run in self.ended_runs)


class Page:
    """The page of one process."""

    def __init__(self, index: int) -> None:
        self.start = index % PAGE_COUNT * PAGE_SIZE

    def open(self, batch: UUID, start_by: float) -> None:
        """Start a job that was just claimed."""
        self.close()
        self._write(_ID, _HEAD.pack(b"", os.getpid(), start_by, -1, -1, 0, 0))
        self._write(_ID, batch.bytes)  # last, because it makes the page valid

    def set_next(self, position: int, start_by: float) -> None:
        """Store the position of the next run. Call this before checking whether there is time to start the run."""
        self._write(_NEXT, _TIME_AND_NUMBER.pack(start_by, position))

    def begin(self, position: int, at: datetime) -> None:
        """Store the position and the start time of a run that starts now."""
        self._write(_STARTED, _NUMBERS.pack(position, _to_microseconds(at)))

    def add(self, run: EndedRun) -> bool:
        """Store an outcome. Return False if there is no room: it must be recorded before the next run starts."""
        text = run.encode()
        [length] = _NUMBER.unpack_from(_memory, self.start + _LENGTH)
        begin = self.start + _HEAD.size + length
        if begin + len(text) > self.start + PAGE_SIZE:
            return False
        _memory[begin : begin + len(text)] = text
        self._write(_LENGTH, _NUMBER.pack(length + len(text)))  # makes the text valid
        return True

    def clear(self) -> None:
        """Delete the outcomes, because the main process has them."""
        self._write(_LENGTH, _NUMBER.pack(0))

    def close(self) -> None:
        """End the batch and invalidate the page."""
        self._write(_ID, bytes(16))

    def _write(self, offset: int, content: bytes) -> None:
        _memory[self.start + offset : self.start + offset + len(content)] = content


def own_page() -> Page:
    """Return the page of this process."""
    return Page(getattr(current_process(), "index", 0))


def read(batch: UUID, process: int) -> Progress | None:
    """Return a process's progress in this batch. Return None if the process works on another batch, or if the page
    keeps changing."""
    wanted = batch.bytes
    for start in range(0, PAGE_COUNT * PAGE_SIZE, PAGE_SIZE):
        if _memory[start : start + 16] == wanted and (reading := _read(start, batch, process)):
            return reading
    return None


def _read(start: int, batch: UUID, process: int) -> Progress | None:
    for _ in range(MAX_TRIES):
        head = _memory[start : start + _HEAD.size]
        batch_id, owner, start_by, next_position, started_position, started_at, length = _HEAD.unpack(head)
        if (batch_id, owner) != (batch.bytes, process):
            return None
        text = _memory[start + _HEAD.size : start + _HEAD.size + length]
        if _memory[start : start + _HEAD.size] == head:  # otherwise the child has changed it meanwhile
            return Progress(
                start_by=start_by,
                next=next_position,
                started_position=started_position,
                started_at=_from_microseconds(started_at),
                ended_runs=[EndedRun.decode(line) for line in text.splitlines()],
            )
    return None


def _to_microseconds(moment: datetime) -> int:
    """Return microseconds since 1970."""
    return (moment - _EPOCH) // _MICROSECOND


def _from_microseconds(number: int) -> datetime:
    return _EPOCH + number * _MICROSECOND
