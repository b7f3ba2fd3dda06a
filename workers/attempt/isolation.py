"""Keeps the changes that a target makes to its pool process from reaching other targets.

The working directory and the standard streams are restored after each call. Logging, the streams' descriptors and the
SIGTERM handler are switched when another target follows. Module globals stay, because they may hold a loaded model.
"""

import contextlib
import inspect
import os
import signal
import sys
from collections.abc import Callable, Iterator
from typing import Any

from punctual.execution import log_handlers
from workers.attempt.log_setups import LogSetups

DESCRIPTORS = (1, 2)

MAX_WRAPPERS = 1_000
"""Discarded wrappers of the standard streams that a process keeps before it is replaced."""


class Isolation:
    """The state of a pool process before its first target."""

    current: "Isolation | None" = None
    """None in event loop processes, whose concurrent runs must share that state."""

    def __init__(self, is_users_file: Callable[[str], bool]) -> None:
        self.is_users_file = is_users_file
        self.target = ""
        self.is_in_call = False
        self.is_spent = False
        """Whether a change cannot be undone, so that the process must be replaced."""
        self.log_setups = LogSetups(self._has_imported_project)
        self.descriptors = {number: os.dup(number) for number in DESCRIPTORS}
        self.sigterm_handlers = {"": signal.getsignal(signal.SIGTERM)}
        self.writers: list[tuple[Any, Any]] = [(stream, stream.write) for stream in (sys.stdout, sys.stderr)]
        self.wrappers: list[object] = []

    @contextlib.contextmanager
    def call(self, target: str) -> Iterator[None]:
        if target != self.target:
            self._switch(target)
        directory = _directory()
        streams = sys.stdin, sys.stdout, sys.stderr
        module_count = len(sys.modules)
        self.is_in_call = True
        try:
            yield
        finally:
            self.is_in_call = False
            if (sys.stdin, sys.stdout, sys.stderr) != streams:
                self._restore_streams(streams)
            if _is_closed(sys.stdin):  # by the built-in `exit`
                sys.stdin = open(os.devnull, encoding="utf-8")  # noqa: SIM115, PTH123 - it stays open
            if _is_closed(sys.stdout) or _is_closed(sys.stderr):
                self.is_spent = True
            if _directory() != directory:
                self._restore_directory(directory, module_count)

    def _switch(self, target: str) -> None:
        self.log_setups.switch(self.target, target)
        for number, original in self.descriptors.items():
            os.dup2(original, number)
        for stream, write in self.writers:
            if getattr(stream.write, "__module__", None) != log_handlers.__name__:  # it wraps streams only once
                stream.write = write
        handler = self.sigterm_handlers.get(target) or self.sigterm_handlers[""]
        self.sigterm_handlers[self.target] = signal.signal(signal.SIGTERM, handler)
        self.target = target

    def _restore_streams(self, originals: tuple[Any, Any, Any]) -> None:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(Exception):  # it may be any object, or a closed file
                stream.flush()
                if stream not in originals and stream.fileno() in DESCRIPTORS:
                    self.wrappers.append(stream)  # its finalizer would close the original too
        sys.stdin, sys.stdout, sys.stderr = originals
        self.is_spent |= len(self.wrappers) >= MAX_WRAPPERS

    def _restore_directory(self, directory: str, module_count: int) -> None:
        try:
            os.chdir(directory)
        except OSError:
            self.is_spent = True
        # A script may change the directory at its import. Only a new process repeats that for the next run.
        self.is_spent |= self._has_imported_project(module_count)

    def _has_imported_project(self, module_count: int) -> bool:
        """Return whether a module of the user was imported since the process had this number of modules."""
        # not `getattr`, which would execute the code of lazy modules
        files = [inspect.getattr_static(each, "__file__", None) for each in list(sys.modules.values())[module_count:]]
        return any(isinstance(file, str) and self.is_users_file(file) for file in files)


def install(is_users_file: Callable[[str], bool]) -> None:
    """Isolate the targets of this pool process. Call it after the user's handlers of `worker_process_init`."""
    Isolation.current = Isolation(is_users_file)


def of(target: str) -> contextlib.AbstractContextManager[None]:
    """Return the block for a call of this target. A call from within another target belongs to that one."""
    isolation = Isolation.current
    if isolation is None or isolation.is_in_call:
        return contextlib.nullcontext()
    return isolation.call(target)


def is_spent() -> bool:
    return Isolation.current is not None and Isolation.current.is_spent


def _directory() -> str:
    """Return the working directory, or an empty text if it was deleted."""
    try:
        return os.getcwd()  # noqa: PTH109 - `Path.cwd` takes five times as long, twice in each run
    except OSError:
        return ""


def _is_closed(stream: Any) -> bool:
    try:
        return bool(getattr(stream, "closed", False))
    except ValueError:  # its buffer was detached
        return True
