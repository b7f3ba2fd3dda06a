"""Tracebacks that show the user's own code, without the frames of Punctual, Celery and asyncio."""

import asyncio
import traceback
from pathlib import Path

import celery

from punctual.execution import tracebacks

WORKERS = Path(__file__).parents[1]
INTERNAL_FOLDERS = (WORKERS, WORKERS.parent / "app", WORKERS.parent / "punctual", *celery.__path__, *asyncio.__path__)
HIDDEN_FOLDERS = tuple(f"{folder}/" for folder in INTERNAL_FOLDERS)
ALWAYS_SHOWN = str(WORKERS / "targets/debug.py")
TARGETS_WITHOUT_TRACEBACK = {str(WORKERS / f"targets/{name}.py") for name in ("http", "projects", "shell")}
"""Targets whose errors have no traceback, because none of the user's code was involved."""


class RemoteError(Exception):
    """The cause of a timeout or cancellation, with the traceback from the Python that executed the function."""

    def __init__(self, trace: str | None) -> None:
        super().__init__()
        self.trace = trace


def text(exc: BaseException) -> str | None:
    """Return a traceback from the user's own code on, or None if there is no such code."""
    if isinstance(exc.__cause__, RemoteError):
        return exc.__cause__.trace
    if any(frame.f_code.co_filename in TARGETS_WITHOUT_TRACEBACK for frame, _ in traceback.walk_tb(exc.__traceback__)):
        return None
    return tracebacks.text(exc, lambda file: file == ALWAYS_SHOWN or not file.startswith(HIDDEN_FOLDERS))
