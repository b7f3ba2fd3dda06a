"""Masks secrets in the text that user code writes to the standard streams, and so to the worker's log."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from app import secrets
from app.secret_search.stream import MaskedStream


class MaskedWriter(threading.local):
    """Wraps the method `write` of a file. Each thread has its own unfinished line."""

    def __init__(self, write: Callable[[str], int]) -> None:
        self.own_write = write
        self.stream = MaskedStream(secrets.searches().output)

    def write(self, text: str) -> int:
        if not isinstance(text, str):  # click tries bytes to detect a binary file
            return self.own_write(text)  # type: ignore[unreachable]
        self.own_write(self.stream.add(text))
        return len(text)

    def finish(self) -> None:
        if rest := self.stream.add("", is_last=True):
            self.own_write(rest)


@contextmanager
def masked() -> Iterator[None]:
    """Mask the text that the block prints."""
    writers = {file: MaskedWriter(file.write) for file in (sys.stdout, sys.stderr)}
    for file, writer in writers.items():
        file.write = writer.write  # type: ignore[method-assign]
    try:
        yield
    finally:
        for file, writer in writers.items():
            writer.finish()
            if file.write == writer.write:  # otherwise the block has wrapped it again
                file.write = writer.own_write  # type: ignore[method-assign]
