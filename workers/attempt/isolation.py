"""Keeps the changes that a target makes to its pool process from reaching other targets.

Module globals stay, because they may hold a loaded model. They may also record that a setup is done, so undoing the
setup would break the next run. A process is therefore replaced if a call leaves another working directory or stream.
Logging, the streams' descriptors and methods, and the SIGTERM handler are switched when another target follows.
"""

import codecs
import contextlib
import inspect
import io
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
        self.directory = _directory()
        self.has_changed_stream = False
        """Whether a call has closed or redirected a standard stream."""
        self.log_setups = LogSetups(self._has_imported_project)
        self.descriptors = {number: os.dup(number) for number in DESCRIPTORS}
        self.changed_descriptors: dict[tuple[str, int], int] = {}
        self.sigterm_handlers = {"": signal.getsignal(signal.SIGTERM)}
        self.writers: list[tuple[Any, Any]] = [(stream, stream.write) for stream in (sys.stdout, sys.stderr)]
        self.target_writers: dict[tuple[str, int], Any] = {}
        self.wrappers: list[object] = []

    @contextlib.contextmanager
    def call(self, target: str) -> Iterator[None]:
        if target != self.target:
            self._switch(target)
        streams = sys.stdin, sys.stdout, sys.stderr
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
                self.has_changed_stream = True

    def _switch(self, target: str) -> None:
        self.log_setups.switch(self.target, target)
        self._switch_descriptors(target)
        self._switch_writers(target)
        handler = self.sigterm_handlers.get(target) or self.sigterm_handlers[""]
        self.sigterm_handlers[self.target] = signal.signal(signal.SIGTERM, handler)
        self.target = target

    def _switch_descriptors(self, target: str) -> None:
        for number, original in self.descriptors.items():
            with contextlib.suppress(OSError):  # the target has closed it
                if not os.path.sameopenfile(number, original):
                    self.changed_descriptors[self.target, number] = os.dup(number)
            descriptor = self.changed_descriptors.pop((target, number), original)
            os.dup2(descriptor, number)
            if descriptor != original:
                os.close(descriptor)

    def _switch_writers(self, target: str) -> None:
        for index, (stream, original) in enumerate(self.writers):
            if getattr(stream.write, "__module__", None) != log_handlers.__name__:  # it wraps streams only once
                self.target_writers[self.target, index] = stream.write
                stream.write = self.target_writers.get((target, index), original)

    def _restore_streams(self, originals: tuple[Any, Any, Any]) -> None:
        for stream in (sys.stdin, sys.stdout, sys.stderr):
            if stream in originals or stream is None or _is_closed(stream):  # no later run needs it
                continue
            has_same_destination = False
            with contextlib.suppress(Exception):  # it may be any object
                stream.flush()
                if stream.fileno() in DESCRIPTORS:
                    self.wrappers.append(stream)  # its finalizer would close the original too
                    has_same_destination = _only_converts(stream)
            self.has_changed_stream |= not has_same_destination or len(self.wrappers) >= MAX_WRAPPERS
        sys.stdin, sys.stdout, sys.stderr = originals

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


def lasting_change() -> str | None:
    """Name the changed part of this process that requires its replacement, if there is any."""
    isolation = Isolation.current
    if isolation is None:
        return None
    if _directory() != isolation.directory:
        return "the working directory"
    return "a standard stream" if isolation.has_changed_stream else None


def _directory() -> str:
    """Return the working directory, or an empty text if it was deleted."""
    try:
        return os.getcwd()  # noqa: PTH109 - `Path.cwd` takes five times as long, in each run
    except OSError:
        return ""


def _only_converts(stream: Any) -> bool:
    """Return whether a wrapper only encodes text or strips colours. Any other wrapper may also write to a file."""
    if type(stream).__module__ == "colorama.ansitowin32":  # many libraries install it at their import
        return _only_converts(vars(stream).get("_StreamWrapper__wrapped"))
    return type(stream) is io.TextIOWrapper or isinstance(stream, codecs.StreamWriter)


def _is_closed(stream: Any) -> bool:
    try:
        return bool(getattr(stream, "closed", False))
    except ValueError:  # its buffer was detached
        return True
