"""Holds back the output of a loud program, and drops the part that would be discarded anyway.

Only the first megabytes and the end of an output are stored. Decoding, cleaning and masking everything between them
would slow the program down, and delay the other commands of its process.
"""

import asyncio
import itertools
import math
import time
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

from punctual.execution.output import MAX_WHOLE

WHOLE = 5 * MAX_WHOLE
"""Bytes that are processed without a gap, unless the output is full. Colours and progress bars are not stored."""

MAX_READY = 64
"""Steps that may wait for their turn. Above that, the program's pipes are not read, so that its memory is bounded."""

INTERVAL = 1.0
"""Seconds for which output is held back."""

ALLOWANCE = 256 * 1024
"""Bytes that are processed without delay in each interval."""

KEPT = 128 * 1024
"""Bytes of a stream that are kept of its start, and of its end in each interval. That is more than is stored."""

STEP = 4 * 1024
"""Bytes that are processed without a break. A call's output may change its stream every three bytes."""

TURN = 0.002
"""Seconds after which the other programs of the event loop get their turn."""


class Sink(Protocol):
    """Processes one stream."""

    def add(self, chunk: bytes) -> None: ...

    def skip(self, size: int) -> None:
        """Note that so many bytes are missing before the next chunk."""


class _Chunk(NamedTuple):
    number: int
    sink: Sink
    data: bytes


@dataclass
class _Held:
    """The held chunks of a stream."""

    start: list[_Chunk] = field(default_factory=list)
    end: deque[_Chunk] = field(default_factory=deque)
    end_size: int = 0
    skipped: int = 0


class Backlog:
    """The output of one program. Its streams keep their order. Call `finish` at the end."""

    def __init__(self, margin: int = 0, is_full: Callable[[], bool] = lambda: False) -> None:
        """`margin` is the number of bytes after a gap that a sink may drop.

        `is_full` returns whether the stored output has reached MAX_WHOLE.
        """
        self.is_full = is_full
        self.kept_end = KEPT + margin
        self.numbers = itertools.count()
        self.received: dict[Sink, int] = defaultdict(int)
        self.held: dict[Sink, _Held] = defaultdict(_Held)
        self.ready: deque[Callable[[], None]] = deque()
        """The calls of the sinks that wait for their turn."""
        self.allowance = WHOLE
        self.renew_at = 0.0
        self.timer: asyncio.TimerHandle | None = None

    def add(self, sink: Sink, data: bytes) -> None:
        is_start = self.received[sink] < KEPT
        self.received[sink] += len(data)
        if self.timer is None and not self.ready and time.monotonic() > self.renew_at:
            self.allowance, self.renew_at = max(self.allowance, ALLOWANCE), time.monotonic() + INTERVAL
        if self.allowance > ALLOWANCE and self.is_full():
            self.allowance = ALLOWANCE
        if self.allowance > 0:
            self.allowance -= len(data)
            is_waiting = bool(self.ready)
            self._queue(sink, data)
            if not is_waiting:
                self._take_turn()
            return
        if self.timer is None:
            self.timer = asyncio.get_running_loop().call_later(INTERVAL, self._end_interval)
        held, chunk = self.held[sink], _Chunk(next(self.numbers), sink, data)
        if is_start:
            held.start.append(chunk)
            return
        held.end.append(chunk)
        held.end_size += len(data)
        while held.end_size - len(held.end[0].data) >= self.kept_end:
            size = len(held.end.popleft().data)
            held.end_size -= size
            held.skipped += size

    async def catch_up(self) -> None:
        """Wait until further output may be added."""
        while len(self.ready) > MAX_READY:  # noqa: ASYNC110 - each iteration of the loop takes a turn
            await asyncio.sleep(0)

    async def finish(self) -> None:
        """Process the remaining output."""
        self._release()
        try:
            while self.ready:
                self._process(TURN)
                await asyncio.sleep(0)
        finally:
            self._process(math.inf)

    def _end_interval(self) -> None:
        if self.ready:  # the program writes faster than its output is processed
            self.timer = asyncio.get_running_loop().call_later(INTERVAL, self._end_interval)
            return
        self._release()
        self._take_turn()

    def _release(self) -> None:
        """Move the held output to `ready`."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        streams, self.held = self.held.values(), defaultdict(_Held)
        gaps = {held.end[0].number: held.skipped for held in streams if held.skipped}
        for chunk in sorted(chunk for held in streams for chunk in (*held.start, *held.end)):
            if chunk.number in gaps:
                self.ready.append(partial(chunk.sink.skip, gaps[chunk.number]))
            self._queue(chunk.sink, chunk.data)

    def _queue(self, sink: Sink, data: bytes) -> None:
        for start in range(0, len(data) or 1, STEP):  # an empty chunk ends the stream
            self.ready.append(partial(sink.add, data[start : start + STEP]))

    def _take_turn(self) -> None:
        self._process(TURN)
        if self.ready:
            asyncio.get_running_loop().call_soon(self._take_turn)

    def _process(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while self.ready:
            self.ready.popleft()()
            if time.monotonic() > end:
                return
