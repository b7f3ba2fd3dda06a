"""Pauses the busy processes of a test run at random, as an overloaded machine would."""

import random
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

MIN_PAUSE = 0.03
MAX_PAUSE = 0.5

MAX_INTERVAL = 1.0
"""Seconds between two pauses, at most."""

PROGRAMS = ("python", "postgres", "redis", "valkey", "chrom")
"""The programs to pause. Others may run below `su`, which stays stopped after its child is resumed."""


@contextmanager
def at_random():
    """Pause descendants of this process during the block. Yield a list that gets the seconds of each pause."""
    ended = threading.Event()
    pauses = []

    def keep_pausing():
        while not ended.wait(random.uniform(0, MAX_INTERVAL)):
            if process := _choose_busy():
                with suppress(psutil.Error):  # it may end at any moment
                    process.suspend()
                    pauses.append(random.uniform(MIN_PAUSE, MAX_PAUSE))
                    ended.wait(pauses[-1])
                    process.resume()

    thread = threading.Thread(target=keep_pausing)
    thread.start()
    try:
        yield pauses
    finally:
        ended.set()
        thread.join()


def _choose_busy():
    """Return a running process, if there is one. A process that a test has stopped must not be resumed."""
    processes = psutil.Process().children(recursive=True)
    random.shuffle(processes)
    for process in processes:
        with suppress(psutil.Error):
            if process.status() == psutil.STATUS_RUNNING and Path(process.exe()).name.lower().startswith(PROGRAMS):
                return process
    return None
