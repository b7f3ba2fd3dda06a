"""Questions that must not stop a script which has a terminal, as under `ssh -t`."""

import os
import select
import sys
import time

TIMEOUT = 60
"""Seconds after which a command continues as it does without a terminal."""


def may_ask() -> bool:
    if os.environ.get("CI"):
        return False
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout))


def read_line(deadline: float) -> str:
    """Return the typed line. Raise TimeoutError at the monotonic time `deadline`, or EOFError."""
    line = b""
    while not line.endswith((b"\n", b"\r")):
        byte = _read_byte(deadline)
        if not byte:
            raise EOFError
        line += byte
    return line.decode(errors="replace").strip()


if sys.platform == "win32":  # its `select` accepts only sockets
    import msvcrt

    def _read_byte(deadline: float) -> bytes:
        while not msvcrt.kbhit():
            if time.monotonic() >= deadline:
                raise TimeoutError
            time.sleep(0.05)
        return msvcrt.getche()

else:

    def _read_byte(deadline: float) -> bytes:
        remaining = deadline - time.monotonic()
        if remaining <= 0 or not select.select([sys.stdin], [], [], remaining)[0]:
            raise TimeoutError
        return os.read(sys.stdin.fileno(), 1)
