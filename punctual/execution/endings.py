"""Endings of a function that count as a success in every executor."""

import traceback
from itertools import pairwise

TIMEOUT_WARNING = "The function hit its timeout, but caught the exception and returned. Its work may be incomplete."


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
