"""Replaces billiard's counter for each pool process, which needs a semaphore in /dev/shm and a temporary file."""

import contextlib
import ctypes
import mmap
import threading
from functools import partial

import billiard.context
from celery.concurrency import asynpool, prefork


class _ResultCounter:
    """The number of results that were read from a process. Only the main process writes it."""

    def __init__(self) -> None:
        self._number = ctypes.c_int.from_buffer(mmap.mmap(-1, mmap.PAGESIZE))
        self._lock = threading.Lock()

    @property
    def value(self) -> int:
        return self._number.value

    @value.setter
    def value(self, value: int) -> None:
        self._number.value = value

    def get_lock(self) -> contextlib.AbstractContextManager[bool]:
        return self._lock


class _Context(billiard.context.ForkContext):  # type: ignore[misc]
    def Value(self, _typecode: str) -> _ResultCounter:  # noqa: N802 - billiard's name
        return _ResultCounter()


def install() -> None:
    """Let the pool start processes while /dev/shm is full. Call this before the pool is created."""
    prefork.TaskPool.Pool = staticmethod(partial(asynpool.AsynPool, context=_Context()))
