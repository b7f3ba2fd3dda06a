"""Shortens the start and the end of Python processes, because the tests start hundreds of them."""

import atexit
import gc


def apply():
    """Collect garbage less often, and not at the exit. Collections would take a quarter of both times."""
    gc.set_threshold(50_000)
    atexit.register(gc.freeze)
