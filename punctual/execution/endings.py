"""How a function ends in every executor: the endings that count as a success, and interruptions."""

import inspect
import sys
import traceback
from itertools import pairwise, starmap, takewhile
from types import AsyncGeneratorType, FrameType, GeneratorType
from typing import Any

CAUGHT_TIMEOUT = (
    "It did not end within its timeout. The function returned afterwards, so its work may be incomplete."
    " Raise the timeout, or declare soft_time_limit if the function stops early on purpose."
)

USED_TIMEOUT = "The function has ended at its timeout. Its result counts, because it declares soft_time_limit."

NOT_YET_RUN = (GeneratorType, AsyncGeneratorType, map, filter, starmap)

PLAIN = frozenset({str, int, float, bool, type(None)})

MAX_DEPTH = 3
"""Levels of a result that are searched for coroutines. A result may contain itself."""


class Interrupted(Exception):
    """A timeout or cancellation in a Python without Celery."""


def check_result(result: Any) -> None:
    """Raise TypeError if a function has returned code that has not run, or a collection with coroutines."""
    if inspect.isawaitable(result) or isinstance(result, NOT_YET_RUN) or _is_unfinished(result, MAX_DEPTH):
        raise TypeError(
            f"The target returned {result!r:.200}, whose code has not run. Await each coroutine, turn an iterator"
            " into a list, and do not use `yield`."
        )


def _is_unfinished(value: Any, depth: int) -> bool:
    """Return whether a value is or contains a coroutine, or an asyncio task without an outcome."""
    if type(value) in {dict, list, tuple, set}:
        items = value.values() if type(value) is dict else value
        return depth > 0 and any(_is_unfinished(item, depth - 1) for item in items if type(item) not in PLAIN)
    if hasattr(type(value), "__await__") and hasattr(type(value), "cancelled"):
        return bool(value.cancelled() or not value.done())
    return inspect.iscoroutine(value)


def expects_timeout(task: Any) -> bool:
    """Return whether a Celery task declares `soft_time_limit`. Any other catches its timeout only by accident."""
    # Celery copies the limit of the whole app into the class of each task, after it has set `__bound__`.
    is_own = "soft_time_limit" in takewhile("__bound__".__ne__, vars(type(task)))
    is_inherited = any(vars(base).get("soft_time_limit") for base in type(task).__mro__[1:])
    for_all: list[Any] = [getattr(each, "annotate_any", dict)() or {} for each in task.app.annotations]
    app_limits = [task.app.conf.task_soft_time_limit, *(each.get("soft_time_limit") for each in for_all)]
    return bool(task.soft_time_limit) and (is_own or is_inherited or task.soft_time_limit not in app_limits)


def is_success(exc: BaseException) -> bool:
    """Return whether an exception ends a function without an error. A project's own Python may lack Celery."""
    return is_clean_exit(exc) or isinstance(exc, getattr(sys.modules.get("celery.exceptions"), "Ignore", ()))


def is_clean_exit(exc: BaseException | None) -> bool:
    """Return whether a function has finished its work with the exit code 0."""
    return isinstance(exc, SystemExit) and exc.code in (None, 0) and not is_exit_by_signal(exc)


def is_exit_by_signal(exc: BaseException) -> bool:
    """Return whether a signal handler has called `sys.exit`, also if the cleanup has then raised another exception."""
    return any(isinstance(each, SystemExit) and _is_from_handler(each) for each in (exc, exc.__context__))


def _is_from_handler(exc: BaseException) -> bool:
    """Recognise a signal handler by its argument, the interrupted frame. It may have uninstalled itself."""
    frames = [frame for frame, _ in traceback.walk_tb(exc.__traceback__)]
    for caller, frame in pairwise(frames):
        for value in tuple(frame.f_locals.values()):
            arguments = value[-1:] if type(value) is tuple else (value,)
            if any(argument is caller for argument in arguments):
                return True
    return False


def can_raise(frame: FrameType | None) -> bool:
    """Return whether an exception in this frame would reach the target's code, instead of getting lost.

    asyncio logs and drops exceptions. So does Python in finalizers and in the callbacks of weak references.
    """
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        is_finalizer = frame.f_code.co_name == "__del__" or module in {"weakref", "_weakrefset"}
        if is_finalizer or module.startswith("asyncio."):
            return False
        is_waiting_loop = module == "selectors"
        if is_waiting_loop or frame.f_code.co_flags & inspect.CO_COROUTINE:
            return True
        frame = frame.f_back
    return True
