"""The memory that holds the output of a run until it is stored: see `app.runs.output` for its parts.

Pool processes share this memory with their worker, so that the worker can store the output of a killed process.
"""

import mmap
import struct
import time
from collections.abc import Iterator

from billiard.process import current_process

from app.messages import RunReference
from app.runs.output import Part
from punctual.execution.output import PART_SIZE, PARTS

PAGES = 512
"""Two for each process of the largest pool. The system only allocates pages that are written."""

_OWNER = struct.Struct("=d16sq")
"""When the page was last used, run id, attempt."""
_HEAD = struct.Struct("=qq")
"""The start of a part, and the length of its content."""
SIZE = _OWNER.size + PARTS * (_HEAD.size + PART_SIZE)

_shared = mmap.mmap(-1, PAGES * SIZE)
"""Created before the pool forks, so that all processes share it."""


class SharedMemory:
    """The memory for the output of one run. Only the process that executes the run writes to it."""

    def __init__(self, reference: RunReference, page: int) -> None:
        self.offset = page * SIZE
        self._put(0, _OWNER.pack(time.monotonic(), b"", 0))  # invalid until it is empty
        for number in range(PARTS):
            self.begin(number, 0)
        self._put(0, _owner(reference))

    def begin(self, number: int, start: int) -> None:
        self._put(_part_offset(number), _HEAD.pack(start, 0))

    def append(self, number: int, content: bytes) -> bool:
        offset = _part_offset(number)
        start, length = _HEAD.unpack_from(_shared, self.offset + offset)
        if length + len(content) > PART_SIZE:
            return False
        self._put(offset + _HEAD.size + length, content)
        self._put(offset, _HEAD.pack(start, length + len(content)))  # last, because it makes the content valid
        return True

    def read(self, number: int) -> tuple[int, str]:
        return _read(self.offset, number)

    def _put(self, offset: int, content: bytes) -> None:
        _shared[self.offset + offset : self.offset + offset + len(content)] = content


def own_page() -> int:
    """Return the page that this process uses from now on.

    Each process alternates with its predecessor, whose last output the worker may not have read yet.
    """
    first = 2 * getattr(current_process(), "index", 0) % PAGES
    return min(first, first + 1, key=lambda page: _OWNER.unpack_from(_shared, page * SIZE)[0])


def read_killed(reference: RunReference) -> Iterator[Part]:
    """Yield the output of a run whose process was killed."""
    owner = _owner(reference)[8:]
    for offset in range(0, PAGES * SIZE, SIZE):
        if _shared[offset + 8 : offset + _OWNER.size] == owner:
            parts = (Part(reference, number, *_read(offset, number)) for number in range(PARTS))
            yield from (part for part in parts if part.content)


def _owner(reference: RunReference) -> bytes:
    return _OWNER.pack(time.monotonic(), reference.run.bytes, reference.attempt)


def _part_offset(number: int) -> int:
    return _OWNER.size + number * (_HEAD.size + PART_SIZE)


def _read(offset: int, number: int) -> tuple[int, str]:
    start, length = _HEAD.unpack_from(_shared, offset + _part_offset(number))
    begin = offset + _part_offset(number) + _HEAD.size
    return start, _shared[begin : begin + length].decode(errors="replace")
