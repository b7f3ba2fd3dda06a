"""Tracebacks without the frames of the code that calls a function."""

import traceback
from collections.abc import Callable


def text(exc: BaseException, is_shown: Callable[[str], bool]) -> str | None:
    """Return a traceback with the frames whose files are shown, or None if the exception has no such frame."""
    trace = traceback.TracebackException.from_exception(exc)
    parts = [trace]
    while parts:
        part = parts.pop()
        part.stack = traceback.StackSummary.from_list([frame for frame in part.stack if is_shown(frame.filename)])
        parts += [each for each in (part.__cause__ or part.__context__, *(part.exceptions or ())) if each]
    return "".join(trace.format()) if trace.stack else None
