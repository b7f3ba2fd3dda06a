"""Waits for the threads and executors that targets have left in a process.

Python's own exit would first close all executors, so a thread could no longer use one. It also has no time limit.
"""

import contextlib
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import process as process_pools
from concurrent.futures import thread as thread_pools
from typing import Any

# ruff: noqa: SLF001 - the standard library has no public list of executors

POLL_INTERVAL = 0.05


def exists() -> bool:
    """Return whether this process has an executor's thread, or another thread that is no daemon."""
    return bool(_threads())


def finish(must_give_up: Callable[[], bool]) -> bool:
    """Wait for the end of all that work. Return False if the wait was given up."""
    closer = threading.Thread(target=_close_executors, name="closer", daemon=True)
    try:
        with contextlib.suppress(RuntimeError):  # without a further thread, an idle executor costs the whole wait
            closer.start()
        while exists():
            if must_give_up():
                return False
            time.sleep(POLL_INTERVAL)
        return True
    finally:
        _kill_process_pools()


def _threads() -> list[Any]:
    others = [each for each in threading.enumerate() if each is not threading.main_thread()]
    return [each for each in others if not each.daemon or each in thread_pools._threads_queues or _is_manager(each)]


def _is_manager(thread: threading.Thread) -> bool:
    return thread in process_pools._threads_wakeups


def _close_executors() -> None:
    """End the threads of all executors, as soon as no thread is left that could submit work."""
    # Twice in a row, because work may pass from one thread to another during a check.
    idle_checks = 0
    while idle_checks < 2:  # noqa: PLR2004
        time.sleep(POLL_INTERVAL)
        idle_checks = idle_checks + 1 if all(map(_is_idle, _threads())) else 0
    thread_pools._python_exit()
    process_pools._python_exit()


def _is_idle(thread: Any) -> bool:
    """Return whether a thread belongs to an executor that has no work."""
    if _is_manager(thread):
        return not thread.pending_work_items
    queue = thread_pools._threads_queues.get(thread)
    if queue is None or not queue.empty():
        return False
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and frame.f_code is thread_pools._worker.__code__


def _kill_process_pools() -> None:
    """Kill the processes of unfinished executors, because they would wait for work forever."""
    for manager in filter(_is_manager, _threads()):
        for process in list(manager.processes.values()):
            with contextlib.suppress(OSError, ValueError):  # its executor has just closed it
                process.kill()
