"""Masks known secrets in a text that arrives in chunks."""

from app.redaction import MASK
from app.secret_search import HEAD_LENGTH, Search, replace, skeletons
from app.secret_search.skeletons import Span

CONTEXT = 48
"""Characters that a stream keeps after it has shown them, because a piece may continue them."""


class MaskedStream:
    """Holds back only an end that could begin a secret."""

    def __init__(self, search: Search) -> None:
        self.search = search
        self.rest = ""
        """The end that a secret could continue."""
        self.shown = 0
        """Characters of `rest` that were not held back."""
        self.ends_with_mask = False

    @property
    def held(self) -> str:
        return self.rest[self.shown :]

    def add(self, text: str, *, is_last: bool = False) -> str:
        """Return the text that can be shown now."""
        text, shown = self.rest + text, self.shown
        skeleton = skeletons.of(text)
        if text.endswith("\n") and self.search.is_harmless(text, skeleton):
            self.rest, self.ends_with_mask = text[-CONTEXT:], False
            self.shown = len(self.rest)
            return text[shown:]
        spans = self.search.find(text, skeleton)
        start = end = len(text)
        if not is_last:
            start = self.search.open_end(text, skeleton)
            end = max(shown, self._shown_end(text, skeleton, start, spans))
        for first, last in spans:
            if first < end < last:  # it must be found again
                start = min(start, max(first, end - self.search.max_length))
        kept = max(0, min(start, end - CONTEXT))
        self.rest, self.shown = text[kept:], end - kept
        if end == shown:
            return ""
        masked = replace(text, spans, shown, end)
        if self.ends_with_mask and any(first <= shown < last for first, last in spans):
            masked = masked.removeprefix(MASK)
        self.ends_with_mask = any(first < end <= last for first, last in spans)
        return masked

    def _shown_end(self, text: str, skeleton: bytes, start: int, spans: list[Span]) -> int:
        """Return the position up to which a text can be shown, if a whole secret could begin at `start`."""
        if start < len(text) and self._is_chance(text, start):
            start = len(text)
        piece_length = self.search.pieces.open_length(skeleton)
        if start == len(text) and not piece_length:
            return start
        last = skeletons.position(text, len(skeleton) - 1) if skeleton else len(text)
        masks = [first for first, end in spans if first <= last < end]
        if masks and min(masks) <= start and text.endswith("\n"):  # further output may take long
            return len(text)
        if piece_length and len(text) - last < CONTEXT:
            start = min(start, last + 1 if masks else skeletons.position(text, len(skeleton) - piece_length))
        return start

    def _is_chance(self, text: str, start: int) -> bool:
        """Return whether an open end is too short to hold back. Most letters begin some secret in some encoding."""
        end = text[start:]
        if len(end) >= HEAD_LENGTH:
            return False
        if text[start - 1 : start].isalnum():
            return True
        return not any(secret.text.startswith(end) for secret in self.search.plain if not secret.before)
