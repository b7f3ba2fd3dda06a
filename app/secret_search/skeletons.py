"""Searches the skeleton of a text: its ASCII letters and digits. Quoting and wrapping do not change a skeleton.

The searches look up samples of the text in a set, so their cost does not depend on the secrets.
"""

import re
import string
import struct
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Generic, TypeVar

GRAM = 8
"""Characters that are looked up at once, as one integer."""

MIN_PIECE = 11
"""Letters and digits from which a piece of a secret is masked. A shorter one could lie between two samples."""

ANCHOR = 7
"""Characters that contain a sample of four, wherever they begin."""

Span = tuple[int, int]
T = TypeVar("T")

_KEPT = (string.ascii_letters + string.digits).encode()
_DROPPED = bytes(set(range(256)) - set(_KEPT))
_IS_KEPT = bytes(byte in _KEPT for byte in range(256))
_GRAM = struct.Struct("Q")
_RUN = re.compile(b"\x01+")
_ADJACENT_RUNS = re.compile(b"\x01++(?:\x00{1,7}+\x01++)*")


def of(text: str) -> bytes:
    return text.encode("ascii", "ignore").translate(None, _DROPPED)


def locate(text: str, spans: Sequence[Span]) -> list[Span]:
    """Convert spans of the skeleton of a text to spans of the text."""
    is_kept = text.encode("ascii", "replace").translate(_IS_KEPT)
    positions, end, passed = {}, 0, 0
    for index in sorted({index for start, end in spans for index in (start, end - 1)}):
        while passed <= index:
            start = is_kept.index(1, end)
            end = start + index + 1 - passed
            passed += is_kept.count(1, start, end)
        positions[index] = end - 1
    return [(positions[start], positions[end - 1] + 1) for start, end in spans]


def position(text: str, index: int) -> int:
    """Convert an index in the skeleton of a text to a position in the text."""
    return locate(text, [(index, index + 1)])[0][0]


def _grams(skeleton: bytes, offset: int) -> memoryview:
    """Return every eighth gram."""
    return memoryview(skeleton)[offset : len(skeleton) - (len(skeleton) - offset) % GRAM].cast("Q")


def _samples(skeleton: bytes) -> memoryview:
    return memoryview(skeleton)[: len(skeleton) & ~3].cast("I")


class Index(Generic[T]):
    """Selects the items that may occur in a text, by the start of a skeleton that each requires."""

    def __init__(self, items: dict[T, bytes]) -> None:
        self.unindexed: list[T] = []
        self.by_sample: dict[int, list[T]] = defaultdict(list)
        for item, required in items.items():
            if len(required) < ANCHOR:
                self.unindexed.append(item)
                continue
            for offset in range(4):
                self.by_sample[_samples(required[offset:ANCHOR])[0]].append(item)
        self.samples = frozenset(self.by_sample)

    def select(self, skeleton: bytes) -> Collection[T]:
        if not self.samples or not (found := self.samples.intersection(_samples(skeleton))):
            return self.unindexed
        return {item for sample in found for item in self.by_sample[sample]}.union(self.unindexed)


class Pieces:
    """Finds any piece of some skeletons."""

    def __init__(self, skeletons: Iterable[bytes]) -> None:
        self.grams: set[int] = set()
        for skeleton in skeletons:
            for offset in range(GRAM):
                self.grams.update(_grams(skeleton, offset))

    def may_contain(self, skeleton: bytes) -> bool:
        if len(skeleton) < MIN_PIECE or not self.grams:
            return False
        return not (self.grams.isdisjoint(_grams(skeleton, 0)) and self.grams.isdisjoint(_grams(skeleton, 4)))

    def find(self, skeleton: bytes) -> Iterator[Span]:
        """Yield the pieces in a skeleton. Adjacent ones count together, as in the shortened text `abc...xyz`."""
        if not self.may_contain(skeleton):
            return
        is_known = bytearray(len(skeleton) - GRAM + 1)
        for offset in range(GRAM):
            is_known[offset::GRAM] = bytes(map(self.grams.__contains__, _grams(skeleton, offset)))
        for group in _ADJACENT_RUNS.finditer(is_known):
            if len(group[0]) + GRAM - 1 >= MIN_PIECE:
                for run in _RUN.finditer(is_known, *group.span()):
                    yield run.start(), run.end() + GRAM - 1

    def open_length(self, skeleton: bytes) -> int:
        """Return how many characters at the end of a skeleton could begin a piece."""
        length = GRAM
        while length <= min(len(skeleton), MIN_PIECE) and _GRAM.unpack_from(skeleton, -length)[0] in self.grams:
            length += 1
        return 0 if length == GRAM else length - 1
