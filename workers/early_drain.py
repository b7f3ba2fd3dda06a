"""Ends a worker that gets SIGUSR2 while it imports its code. `workers.node.drain` takes the signal over afterwards.

Importing this module installs the handler, so import it before all slow modules.
"""

import os
import signal
import threading
from contextlib import suppress
from types import FrameType


def _exit(_number: int, _frame: FrameType | None) -> None:
    with suppress(OSError):
        os.write(2, b"punctual: drained before the first run, stopping\n")
    os._exit(0)  # not SystemExit, because it would count as an error of the module that is being imported


if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGUSR2) == signal.SIG_DFL:
    signal.signal(signal.SIGUSR2, _exit)
