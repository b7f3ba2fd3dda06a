"""The threads of runs: one for each function with `threaded=True`, and those of `asyncio.to_thread`."""

import asyncio
import contextlib
import ctypes
import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from workers.cancellation import Stop
from workers.programs import NoRoom

_REENTRANT = type(threading.RLock())

calls: ContextVar[set[Future[Any]] | None] = ContextVar("calls", default=None)
"""The unfinished calls that the current run has given to the `Executor`."""


class Executor(ThreadPoolExecutor):
    """The threads of `asyncio.to_thread`. They continue after their run was cancelled, so their calls are noted."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future = super().submit(function, *args, **kwargs)
        if (unfinished := calls.get()) is not None:
            unfinished.add(future)
            future.add_done_callback(unfinished.discard)
        return future


class RunThread:
    """The thread of one run."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.thread_id: int | None = None
        """Set while the target executes, because the system reuses the ids of threads."""
        self.interruption: Stop = None
        self.stop: Stop = None
        """The interruption, if it came before the end of the target."""

    async def execute(self, function: Callable[[], Any]) -> Any:
        """Call a function in a new thread. A pool of threads would keep them, and their memory, after a burst."""
        future: Future[Any] = Future()

        def run() -> None:
            try:
                future.set_result(function())
            except StopIteration as exc:  # asyncio refuses this exception
                future.set_exception(RuntimeError(f"The target raised {exc!r}.").with_traceback(exc.__traceback__))
            except BaseException as exc:  # noqa: BLE001 - the outcome of the run
                future.set_exception(exc)

        try:
            threading.Thread(target=run, name="run", daemon=True).start()
        except RuntimeError as exc:
            raise NoRoom(exc) from None
        return await asyncio.wrap_future(future)

    def call(self, target: Callable[[], Any]) -> Any:
        """Call the target in the thread, so that only the target is interrupted."""
        try:
            with self.lock:
                if self.interruption:
                    raise self.interruption
                self.thread_id = threading.get_ident()
            return target()
        finally:
            with self.lock:
                self.thread_id, self.stop = None, self.interruption
            if self.interruption:
                _release_logging()

    def interrupt(self, exception: Stop) -> None:
        """Raise an exception in the target as soon as it executes Python code. A call that blocks returns first."""
        with self.lock:
            self.interruption = exception
            if self.thread_id is not None:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self.thread_id), ctypes.py_object(exception))


def _release_logging() -> None:
    """Release the locks of `logging` that this thread has taken just before its interruption.

    Otherwise every other run of this process would wait forever at its next log line.
    """
    names = vars(logging)
    handlers = [reference() for reference in tuple(names["_handlerList"])]
    for lock in (names["_lock"], *(getattr(handler, "lock", None) for handler in handlers)):
        if isinstance(lock, _REENTRANT):  # any thread could release another kind of lock
            with contextlib.suppress(RuntimeError):  # this thread does not hold it, or no longer
                while True:
                    lock.release()
