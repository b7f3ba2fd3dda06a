"""Lets the threads of a run inherit its context variables, as tasks of asyncio do.

Sentry, OpenTelemetry and others patch the same methods, before or after this module.
"""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, ContextVar, copy_context
from functools import cache, wraps
from types import MethodType
from typing import Any

_inherited: ContextVar[Context] = ContextVar("inherited")
"""The values that this thread has inherited. Any other value was set in the thread itself."""


@cache
def inherit_context(run: ContextVar[Any]) -> None:
    """Patch the threads of this process. The patch has an effect only while this variable is set."""
    for owner in (threading.Thread, threading.Timer):
        if "start" in vars(owner):  # OpenTelemetry gives timers their own, which bypasses later patches of threads
            _patch_start(owner, run)
    _patch_submit(run)


def _patch_start(owner: Any, run: ContextVar[Any]) -> None:
    original = owner.start

    @wraps(original)
    def start(self: threading.Thread, *args: Any, **kwargs: Any) -> Any:
        if run.get(None) is not None:
            _wrap_run(self)
        return original(self, *args, **kwargs)

    owner.start = start


def _wrap_run(thread: threading.Thread) -> None:
    call = _with_context(thread.run)

    def run(self: threading.Thread) -> None:
        vars(self).pop("run", None)  # otherwise only the garbage collector could free the thread
        call()

    # a bound method, because Sentry calls its function with the thread
    thread.run = MethodType(run, thread)  # type: ignore[method-assign]


def _patch_submit(run: ContextVar[Any]) -> None:
    original: Callable[..., Any] = ThreadPoolExecutor.submit

    @wraps(original)
    def submit(self: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        # Python 3.14's pool of interpreters is a subclass, but it cannot send a closure
        is_isolated = any(kind.__name__ == "InterpreterPoolExecutor" for kind in type(self).__mro__)
        # the threads of a pool may outlive the run that started them, and later calls must not see that run
        if not is_isolated and (run.get(None) is not None or hasattr(self, "punctual_has_served_run")):
            self.punctual_has_served_run = True
            function = _with_context(function)
        return original(self, function, *args, **kwargs)

    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign]


def _with_context(function: Callable[..., Any]) -> Callable[..., Any]:
    """Bind a function to the present context. It also sees the other variables that its thread has set."""
    bound = copy_context()
    bound.run(_inherited.set, Context())  # otherwise a timer that starts the next one would keep all earlier contexts

    def call(*args: Any, **kwargs: Any) -> Any:
        context = bound.copy()
        inherited = _inherited.get(Context())
        for variable, value in copy_context().items():
            is_own = variable not in inherited or inherited[variable] is not value
            if is_own and (variable not in bound or _is_of_sentry(value)):
                context.run(variable.set, value)
        context.run(_inherited.set, bound)
        return context.run(function, *args, **kwargs)

    return call


def _is_of_sentry(value: object) -> bool:
    """Sentry forks its scopes for each call. Any other value may remain from an earlier call in the same thread."""
    return type(value).__module__.startswith("sentry_sdk.")
