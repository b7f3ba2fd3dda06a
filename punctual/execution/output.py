"""Keep the first 16 KiB and the last 48 KiB of what a run prints and logs, in parts that Punctual stores as rows."""

import re
from collections.abc import Callable
from functools import partial
from typing import Protocol

TEXT_SIZE = 8 * 1024
"""Bytes of text in a part."""

PART_SIZE = 4 * TEXT_SIZE
"""Bytes of a part with its marks."""

FIRST_PARTS, LAST_PARTS = 2, 7
"""Number of parts for the start and for the end. The newest part may be almost empty, so there is one more for it."""

PROGRESS = FIRST_PARTS + LAST_PARTS
"""The part for the latest progress that the target has reported."""

PARTS = PROGRESS + 1

MAX_WHOLE = 10 * 10**6
"""Bytes at the start of an output that are kept without a gap."""

GAP = re.compile(r"… (\d+) bytes left out: [^…]+ …")
"""The line that replaces missing text. Neither it nor the line break before it has a position in the output.

The reason distinguishes it from the line in an excerpt, which a job may print.
"""

MAX_LINE_LENGTH = 8 * 1024
"""Characters after which a line is stored although it has not ended."""

MAX_PROGRESS_TEXT = 200

REMARK = "remark"
"""The stream of a line from Punctual. It is no part of the plain output, so its bytes have no position there."""

NOTE = "note"
"""The stream of a warning from Punctual. Readers show it as `warning`, but it is no reason to mail the output."""

# These expressions take linear time, because they never scan the same characters for two possible matches.
_ESCAPE = re.compile(r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|\][^\x07\x1b\n]*+(?:\x07|\x1b\\)?|[ -/]*+[0-~])")
"""Colours and other instructions to a terminal, see ECMA-48."""
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_NOT_PLAIN = re.compile(f"\x1e[^ ]*+ (?:{REMARK}\x1f[^\x1e]*+|[^\x1f]*+\x1f)")
_PROGRESS = re.compile(r"^::progress (0?\.\d+|0|1|1\.0+)(?: ([^\n]*))?(?:\n|\Z)", re.MULTILINE)
"""A line with which a target reports its progress: see `punctual.progress`."""


def clean(text: str) -> str:
    """Return the text that a terminal would show at the end, without colours and control characters."""
    text = _ESCAPE.sub("", text).replace("\r\n", "\n")
    if "\r" in text:
        text = "\n".join(map(last_state, text.split("\n")))
    return _CONTROL.sub("", text).encode(errors="replace").decode()


def last_state(line: str) -> str:
    """Return a line after its beginning was written again."""
    return line.rstrip("\r").rpartition("\r")[2]


def new_mark(seconds: float, stream: str) -> str:
    return f"\x1e{seconds:.2f} {stream}\x1f"


def _number_of(index: int) -> int:
    """Return the number of the part that follows so many full ones."""
    return index if index < FIRST_PARTS else FIRST_PARTS + (index - FIRST_PARTS) % LAST_PARTS


class Memory(Protocol):
    """Holds parts until they are stored."""

    def begin(self, number: int, start: int) -> None:
        """Empty a part. `start` is the position of its first byte in the whole output."""

    def append(self, number: int, content: bytes) -> bool:
        """Add to a part. Return False if there is no room."""

    def read(self, number: int) -> tuple[int, str]:
        """Return the start and the content of a part."""


class ProcessMemory:
    """Memory of this process."""

    def __init__(self) -> None:
        self.parts = {number: (0, bytearray()) for number in range(PARTS)}

    def begin(self, number: int, start: int) -> None:
        self.parts[number] = start, bytearray()

    def append(self, number: int, content: bytes) -> bool:
        content_ = self.parts[number][1]
        if len(content_) + len(content) > PART_SIZE:
            return False
        content_ += content
        return True

    def read(self, number: int) -> tuple[int, str]:
        start, content = self.parts[number]
        return start, content.decode(errors="replace")


class Parts:
    """The output of an attempt, distributed over its parts."""

    def __init__(self, memory: Memory, keep: Callable[[int, bytes], None] | None = None) -> None:
        """`keep` gets the start and the plain text of each part that is about to be reused, up to MAX_WHOLE."""
        self.memory = memory
        self.keep = keep
        self.size = self.filled = self.index = 0
        """Bytes of the whole output and of the current part, and the number of full parts."""
        self.mark = ""
        self.changed: set[int] = set()

    def add(self, seconds: float, stream: str, text: str) -> None:
        """Add clean text. A line such as `::progress 0.4 page 12` replaces the progress instead."""
        if "::progress " in text:
            text = _PROGRESS.sub(partial(self._report, seconds), text)
        mark = new_mark(seconds, stream)
        if stream == REMARK:
            self._add_remark(mark, text)
            return
        data, at = text.encode(), 0
        while at < len(data):
            end = at + TEXT_SIZE - self.filled
            while at < end < len(data) and data[end] & 0xC0 == 0x80:  # noqa: PLR2004 - not inside of a character
                end -= 1
            piece = data[at:end]
            if piece and self.memory.append(self._number, (b"" if mark == self.mark else mark.encode()) + piece):
                self.mark = mark
                self.filled += len(piece)
                self.size += len(piece)
                self.changed.add(self._number)
                at += len(piece)
            else:
                self._begin_part()

    def _add_remark(self, mark: str, text: str) -> None:
        if not text:
            return
        content = (mark + text).encode()
        if not self.memory.append(self._number, content):
            self._begin_part()
            self.memory.append(self._number, content)
        self.mark = mark
        self.changed.add(self._number)

    def skip(self, size: int) -> None:
        """Leave out so many bytes."""
        self.size += size
        self._begin_part()

    def _begin_part(self) -> None:
        if self.keep and self.index + 1 >= FIRST_PARTS + LAST_PARTS:  # first, because a timeout may interrupt it
            start, content = self.memory.read(_number_of(self.index + 1))
            if start >= MAX_WHOLE:
                self.keep = None
            elif text := _NOT_PLAIN.sub("", content):
                self.keep(start, text.encode())
        self.index += 1
        self.filled, self.mark = 0, ""
        self.memory.begin(self._number, self.size)

    def take(self) -> list[tuple[int, int, str]]:
        """Return the parts that have changed since the last call: number, start and content of each."""
        changed, self.changed = self.changed, set()
        return [(number, *self.memory.read(number)) for number in changed]

    @property
    def _number(self) -> int:
        """The number of the current part."""
        return _number_of(self.index)

    def _report(self, seconds: float, match: re.Match[str]) -> str:
        """Replace the progress. Return nothing, because the line is not part of the output."""
        self.memory.begin(PROGRESS, 0)
        text = f"{new_mark(seconds, 'progress')}{match[1]} {(match[2] or '')[:MAX_PROGRESS_TEXT]}"
        self.memory.append(PROGRESS, text.encode())
        self.changed.add(PROGRESS)
        return ""
