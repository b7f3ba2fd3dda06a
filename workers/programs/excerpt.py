"""The start and the end of a stream of a program, for the result of `shell.run`."""

import io
import json
from collections import deque
from collections.abc import Callable

from app import secrets
from punctual.execution import results

KEPT = 8 * 1024
"""Characters that are kept of the start, and of the end."""

MAX_JSON = 24 * 1024
"""Bytes of JSON that an excerpt may take, so that the result as a whole is not truncated."""

MAX_WAITING = 16
"""Blocks after the start that wait for their masks. Older ones are dropped unmasked, because no excerpt has them."""


class Excerpt:
    """Collects a text of any length. Secrets are masked first, because a cut could leave half of one."""

    def __init__(self) -> None:
        self._search = secrets.searches().excerpts
        self._unmasked = io.StringIO()
        self._waiting: deque[str] = deque()
        self._head = self._tail = ""
        self._size = 0

    def add(self, text: str) -> None:
        self._unmasked.write(text)
        # each search reads the unsafe end again, and a program may send one short line at a time
        if self._unmasked.tell() > KEPT + 4 * self._search.max_length:
            rest = self._keep(self._safe_end)
            self._unmasked.write(rest)

    def skip(self, size: int) -> None:
        """Leave out so many bytes, and the text before them that may hold the beginning of a secret."""
        rest = self._keep(self._safe_end)
        self._size += size + len(rest.encode())

    def finish(self) -> tuple[str, bool]:
        """Return the excerpt, and whether a part of the text is left out."""
        self._keep(len)
        while self._waiting:
            self._mask(self._waiting.popleft())
        text = self._head + self._tail
        if len(text.encode()) == self._size and len(json.dumps(text)) <= MAX_JSON:
            return text, False
        half = len(text) // 2
        first = results.start(text[:half], MAX_JSON // 2)
        last = results.start(text[half:][::-1], MAX_JSON // 2)[::-1]
        return f"{first}\n… {self._size - len((first + last).encode())} bytes left out …\n{last}", True

    def _safe_end(self, text: str) -> int:
        start = max(0, len(text) - 3 * self._search.max_length)
        return start + self._search.safe_end(text[start:])

    def _keep(self, find_end: Callable[[str], int]) -> str:
        """Keep the new text up to an end. Return the rest."""
        unmasked, self._unmasked = self._unmasked.getvalue(), io.StringIO()
        end = find_end(unmasked)
        if len(self._head) < KEPT:
            self._mask(unmasked[:end])
        else:
            self._waiting.append(unmasked[:end])
        if len(self._waiting) > MAX_WAITING:
            self._size += len(self._waiting.popleft().encode())
            self._tail = ""
        return unmasked[end:]

    def _mask(self, unmasked: str) -> None:
        text = self._search.mask(unmasked)
        self._size += len(text.encode())
        room = KEPT - len(self._head)
        self._head += text[:room]
        self._tail = (self._tail + text[room:])[-KEPT:]
