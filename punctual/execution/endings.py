"""How a function ends in every executor: the endings that count as a success, and interruptions."""

import inspect
import traceback
from itertools import pairwise
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType

TIMEOUT_WARNING = "The function hit its timeout, but caught the exception and returned. Its work may be incomplete."

NOT_YET_RUN = (CoroutineType, GeneratorType, AsyncGeneratorType)


class Interrupted(Exception):
    """A timeout or cancellation in a Python without Celery."""


def check_result(result: object) -> None:
    """Raise TypeError if a function has returned code that has not run."""
    if isinstance(result, NOT_YET_RUN):
        raise TypeError(
            f"The target returned {result!r}, whose code has not run. Await coroutines, and do not use `yield`."
        )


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
