"""Measures timeouts on a busy machine."""

import time

from app import machine


def own_time():
    """Return the time by a clock that stops while this thread waits for a processor."""
    return time.monotonic() - machine.processor_wait()
