"""Lets a command end quietly if the reader of its output is gone, as in `punctual doctor | head`."""

import io
import signal
import sys
from collections.abc import Callable
from typing import Any

CLOSED_PIPE_CODE = 128 + signal.SIGPIPE
"""The exit code that shells report for a program whose reader is gone."""


class _Output(io.FileIO):
    """Discards the rest of the output instead of raising, which would interrupt a change halfway."""

    is_cut = False

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            self.is_cut = True
            return len(data)


def run(main: Callable[[], int | None], *, cut_code: int = CLOSED_PIPE_CODE) -> int | None:
    """Run a command to its end. Return its exit code, or `cut_code` if it succeeded but lost some output."""
    original = sys.stdout
    if not isinstance(original, io.TextIOWrapper) or original.isatty() or original.seekable():
        return main()  # only a pipe or a socket can lose its reader
    output = _Output(original.fileno(), "w", closefd=False)
    sys.stdout = io.TextIOWrapper(
        io.BufferedWriter(output), original.encoding, original.errors, line_buffering=original.write_through
    )
    code = main()
    sys.stdout.flush()
    if output.is_cut and not code:
        return cut_code
    return code
