"""How a function ends in every executor: the endings that count as a success, and interruptions."""

import inspect
import sys
import traceback
from itertools import pairwise, takewhile
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any

CAUGHT_TIMEOUT = (
    "It did not end within its timeout. The function returned afterwards, so its work may be incomplete."
    " Raise the timeout, or declare soft_time_limit if the function stops early on purpose."
)

USED_TIMEOUT = "The function has ended at its timeout. Its result counts, because it declares soft_time_limit."

NOT_YET_RUN = (GeneratorType, AsyncGeneratorType, map, filter)


class Interrupted(Exception):
    """A timeout or cancellation in a Python without Celery."""


def check_result(result: Any) -> None:
    """Raise TypeError if a function has returned code that has not run, or a collection of coroutines."""
    items = result.values() if type(result) is dict else result
    has_coroutines = type(result) in {dict, list, tuple, set} and CoroutineType in map(type, items)
    if has_coroutines or inspect.isawaitable(result) or isinstance(result, NOT_YET_RUN):
        raise TypeError(
            f"The target returned {result!r:.200}, whose code has not run. Await it or make a list of it, and do"
            " not use `yield`."
        )


def expects_timeout(task: Any) -> bool:
    """Return whether a Celery task declares `soft_time_limit`. Any other catches its timeout only by accident."""
    # Celery copies the limit of the whole app into the class of each task, after it has set `__bound__`.
    is_own = "soft_time_limit" in takewhile("__bound__".__ne__, vars(type(task)))
    is_inherited = any(vars(base).get("soft_time_limit") for base in type(task).__mro__[1:])
    for_all = [getattr(each, "annotate_any", dict)() or {} for each in task.app.annotations]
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
