"""Run `async def` targets in a pool process, one at a time."""

import asyncio
import inspect
import os
import signal
import threading
from collections.abc import Coroutine
from types import FrameType
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded

from punctual.celery.execution import coroutines
from punctual.execution import endings

SIGNALS = (signal.SIGALRM, signal.SIGUSR1, signal.SIGUSR2)
"""The signals of a run's timeout, of Celery's soft time limit, and of a cancellation."""

BLOCKED_AFTER = 0.2
"""Seconds after a signal in which the loop must have cancelled the coroutine."""


class _Loop:
    """The event loop of this process. All runs use the same loop, because targets keep connections that belong to
    it."""

    runner: asyncio.Runner | None = None
    pid = 0


def finish(result: Any) -> Any:
    """Return the result of a task's function. If the function returned a coroutine, run it first.

    On an event loop, return the coroutine instead, so that the loop awaits it.
    """
    # not `iscoroutinefunction`, which decorators such as Celery's `autoretry_for` hide
    return _run(result) if inspect.iscoroutine(result) and not coroutines.is_on_loop() else result


def _run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    if threading.current_thread() is not threading.main_thread():
        return asyncio.run(coroutine)
    if _Loop.runner is None or _Loop.pid != os.getpid():  # a loop must not cross a fork
        _Loop.runner, _Loop.pid = asyncio.Runner(), os.getpid()
    runner = _Loop.runner
    call = _Call(runner.get_loop(), coroutine)
    try:
        result = call.run()
    except BaseException as exc:
        if call.interruption is None or call.has_raised or exc is call.interruption:
            raise
        raise call.interruption from exc
    finally:
        if call.interruption is not None:  # closing cancels the tasks that the target has left behind
            _Loop.runner = None
            runner.close()
    if call.interruption is not None and not call.has_raised:
        raise call.interruption  # the coroutine has ignored its cancellation
    return result


class _Call:
    """Runs a coroutine, and cancels it if a signal handler raises SoftTimeLimitExceeded.

    A handler may run at any instruction. Inside asyncio its exception would be logged and dropped, perhaps with the
    wake-up of a task, which would then wait forever.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any]) -> None:
        self.loop = loop
        self.coroutine = coroutine
        self.task: asyncio.Task[Any] | None = None
        self.handlers: dict[int, Any] = {}
        self.interruption: SoftTimeLimitExceeded | None = None
        self.is_cancelled = False
        self.has_raised = False
        self.has_ended = False

    def run(self) -> Any:
        try:
            for number in SIGNALS:
                if callable(handler := signal.getsignal(number)):
                    self.handlers[number] = handler
                    signal.signal(number, self._handle)
            self.task = self.loop.create_task(self.coroutine)
            return self.loop.run_until_complete(self.task)
        finally:
            self.has_ended = True
            if self.interruption is not None:
                signal.setitimer(signal.ITIMER_REAL, 0)
            for replaced, original in self.handlers.items():
                signal.signal(replaced, original)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self.has_ended:  # the signal came before its handler was restored
            self.handlers[number](number, frame)
            return
        try:
            self.handlers[number](number, None)  # without a frame, so that it does not wait for a safe place
        except SoftTimeLimitExceeded as exc:
            if self.interruption is None:
                self.interruption = exc
                self.loop.call_soon_threadsafe(self._cancel)
                self.handlers.setdefault(signal.SIGALRM, signal.getsignal(signal.SIGALRM))
                signal.signal(signal.SIGALRM, self._raise_if_blocked)
                signal.setitimer(signal.ITIMER_REAL, BLOCKED_AFTER, BLOCKED_AFTER)

    def _cancel(self) -> None:
        if self.task is not None and not self.has_raised:
            self.is_cancelled = True
            self.task.cancel()

    def _raise_if_blocked(self, _number: int, frame: FrameType | None) -> None:
        """Interrupt code that never awaits, such as `time.sleep`, because the loop cannot cancel it."""
        if self.is_cancelled or self.has_raised or self.has_ended or not endings.can_raise(frame):
            return
        assert self.interruption is not None
        # In another task the exception may go unnoticed, so the target's own task is still cancelled.
        self.has_raised = asyncio.current_task(self.loop) is self.task
        raise self.interruption
