"""Finds the signal that has ended a pool process."""

import os
import re
import signal

HANDLED_SIGNALS = (signal.SIGHUP, signal.SIGQUIT)
"""The signals that billiard turns into an exit of a pool process, apart from SIGTERM."""


def exit_code(error: Exception) -> int | None:
    """Return the negative number of the signal that a WorkerLostError names. Billiard has it only in the message."""
    if found := re.search(r"exited prematurely: signal (\d+)", str(error)):
        return -int(found[1])
    for number in HANDLED_SIGNALS:
        if f"exited prematurely: exitcode {128 + number} " in str(error):
            return -number
    return None


def keep_signal_in_exit_code(code: int) -> None:
    """Let an ending pool process exit as a shell does after a signal. The pool's SIGTERM would erase that cause."""
    number = code + 256  # the inverse of billiard's handler
    if number in HANDLED_SIGNALS:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(128 + number))
