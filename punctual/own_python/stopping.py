"""Turns SIGTERM into an exception in the function, so that its `finally` blocks run and its traceback is known."""

import faulthandler
import os
import signal
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any

from punctual.execution import endings, log_handlers

if TYPE_CHECKING:
    import asyncio

POSTPONEMENT = 0.01
"""Seconds until the next try, if the signal arrives inside asyncio or a finalizer."""

BLOCKED_AFTER = 0.2
"""Seconds in which an event loop must have cancelled the function. Afterwards the exception is raised in its code."""

MAX_POSTPONEMENTS = 50
"""Tries before the exception is raised anywhere. A loop in C, such as uvloop, always seems to be inside asyncio."""


class Stop:
    """Interrupts the function once. Wrappers such as `uv run` forward the signal, so it may arrive twice."""

    def __init__(self) -> None:
        self.is_requested = False
        self.may_raise = True
        self.postponements = 0
        self.on_late_signal: Callable[[], None] = lambda: None
        self.task: asyncio.Task[Any] | None = None

    def install(self, stack_file: Path) -> None:
        signal.signal(signal.SIGTERM, self._request)
        # Python calls no handler while a compiled library blocks, but faulthandler writes the stack even then.
        faulthandler.register(signal.SIGTERM, stack_file.open("w"), all_threads=False, chain=True)
        # `Pool.terminate` needs the default action in forks. The signal waits, or a new fork would lose it.
        block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, [signal.SIGTERM])
        os.register_at_fork(before=block, after_in_parent=_unblock, after_in_child=self._uninstall)

    def finish(self, coroutine: Coroutine[Any, Any, Any], cleanup: ExitStack) -> Any:
        """Run a coroutine. Its loop is closed by `cleanup`, because that waits for threads."""
        import asyncio  # noqa: PLC0415 - it would make each start half as slow again

        runner = cleanup.enter_context(asyncio.Runner())
        self.task = runner.get_loop().create_task(coroutine)
        try:
            return runner.get_loop().run_until_complete(self.task)
        except SystemExit as exc:
            if self.task.done():
                raise
            raise RuntimeError(f"A callback or task raised {exc!r}, so the function has not finished.") from exc

    def _uninstall(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._request:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        _unblock()

    def _request(self, number: int, frame: FrameType | None) -> None:
        if self.is_requested or not self.may_raise:
            self.on_late_signal()
            return
        self.is_requested = True
        if self.task is None:
            self._raise(number, frame)
        else:
            self.task.get_loop().call_soon_threadsafe(self._cancel, self.task)
            self._raise_after(BLOCKED_AFTER)

    def _cancel(self, task: "asyncio.Task[Any]") -> None:
        if self.may_raise:  # otherwise the function has got the exception, and may be cleaning up
            self.may_raise = False
            task.cancel()

    def _raise(self, _number: int, frame: FrameType | None) -> None:
        if not self.may_raise:
            return
        if endings.can_raise(frame) or self.postponements >= MAX_POSTPONEMENTS:
            # In another task the exception may go unnoticed, so the function's own task is still cancelled.
            self.may_raise = self.task is not None and not getattr(self.task.get_coro(), "cr_running", False)
            # Celery's exception if the project uses Celery, because its functions may catch that one
            raise log_handlers.interruptions()[-1]
        self.postponements += 1
        self._raise_after(POSTPONEMENT)

    def _raise_after(self, seconds: float) -> None:
        signal.signal(signal.SIGALRM, self._raise)
        signal.setitimer(signal.ITIMER_REAL, seconds)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
