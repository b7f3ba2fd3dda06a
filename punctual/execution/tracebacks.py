"""Tracebacks without the frames of the code that calls a function, and the place of their error."""

import re
import traceback
from collections.abc import Callable

_FRAME = re.compile(r'^[ |]*File "(.+)", (line \d+.*)$', re.MULTILINE)
_OF_LIBRARY = re.compile(r"(site|dist)-packages/|/lib(64)?/python3|^<")


def text(exc: BaseException, is_shown: Callable[[str], bool]) -> str | None:
    """Return a traceback with the frames whose files are shown, or None if the exception has no such frame."""
    trace = traceback.TracebackException.from_exception(exc)
    parts = [trace]
    while parts:
        part = parts.pop()
        part.stack = traceback.StackSummary.from_list([frame for frame in part.stack if is_shown(frame.filename)])
        parts += [each for each in (part.__cause__ or part.__context__, *(part.exceptions or ())) if each]
    return "".join(trace.format()) if trace.stack else None


def innermost(trace: str | None) -> str | None:
    """Return the last file and line of a traceback. A frame of the project wins over those of libraries."""
    frames = _FRAME.findall(trace or "")
    own = [frame for frame in frames if not _OF_LIBRARY.search(frame[0])]
    return ", ".join((own or frames)[-1]) if frames else None
