"""Captures the text that targets print and log, and stores it about once per second.

After `install`, all text that the code of a run logs or writes to `sys.stdout` and `sys.stderr` is added to the output
of this run. This includes text from threads that the code starts. Other text goes to the worker's log.
"""

import gzip
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace
from typing import TextIO
from uuid import UUID

from app import db, errors, secrets
from app.messages import RunReference
from app.runs import long_output, output
from app.runs.output import Part, Row
from app.secret_search.stream import MaskedStream
from app.telemetry import logs
from punctual.execution import log_copy, log_handlers
from punctual.execution.output import MAX_LINE_LENGTH, MAX_WHOLE, NOTE, REMARK, Parts, ProcessMemory, clean, last_state
from workers.attempt import replaced_handlers
from workers.attempt.log_streams import MaskedWriter
from workers.attempt.output_memory import SharedMemory, own_page

SAVE_INTERVAL = 0.8
"""Seconds between two writes to PostgreSQL. If a worker is killed, the output since the last write is lost."""

COMPRESSION_LEVEL = 3

PROGRESS_PREFIX = "::progress "
"""The start of a line with which a target reports its progress."""

log = logging.getLogger(__name__)

_lock = threading.RLock()
"""Guards all outputs of this process. It is reentrant, because a signal handler may print while its thread holds it."""
_save_lock = threading.Lock()
"""Held while parts are written, so that an older version of a part never replaces a newer one."""
_unsaved: dict[tuple[UUID, int, int], Row] = {}
"""Rows that are new or have changed since they were stored, by their keys."""
_running: set["Output"] = set()
"""Outputs of runs that have printed something and have not ended."""
_has_output = threading.Event()


class _Process:
    """The process that `install` prepared, and its page of the shared memory."""

    pid = 0
    page: int | None = None
    pass_on: Callable[[list[Row]], None] | None = None
    """Replaces `store` in a pool process, so that no run waits for PostgreSQL between the runs of its batch."""


class Output:
    """The output of a run that this process executes.

    As a context manager, it captures the output of the code in its block, and of the threads and tasks that it starts.
    """

    last_line: object = None
    """Its text is added as a remark when the run ends."""

    def __init__(self, reference: RunReference) -> None:
        self.reference = reference
        self.started_at = time.monotonic()
        self.parts: Parts | None = None
        self.middle: tuple[tuple[int, int, bytes], ...] = ()
        """The start, the size and the compressed text of the parts that were reused since the last `collect`."""
        self.unfinished: dict[tuple[str, int], tuple[float, str]] = {}
        """The beginnings of lines by stream and thread, each with the time of its first character."""
        self.masked: dict[tuple[str, int], MaskedStream] = {}
        """The ends of the stored text that a secret could continue, by stream and thread."""
        self.has_ended = False
        self.has_left_out_lines = False

    def __enter__(self) -> None:
        self.previous = _current.set(self)

    def __exit__(self, *_: object) -> None:
        _current.reset(self.previous)
        if self.last_line:
            with _lock:
                self.collect(0)  # so that unfinished lines come first
                self.write(REMARK, f"{self.last_line}\n")
        self.end()

    def write(self, stream: str, text: str) -> bool:
        """Add text. Return False if the run has ended, or if the target has forked and this is the child process."""
        if os.getpid() != _Process.pid:  # check this first, because the lock may have been held during the fork
            return False
        with _lock:
            if self.has_ended:
                return False
            if self not in _running:
                _running.add(self)
                _has_output.set()
            key = stream, threading.get_ident()
            since, beginning = self.unfinished.pop(key, (time.monotonic(), ""))
            text = beginning + text
            end = text.rfind("\n") + 1 or (len(text) if len(text) > MAX_LINE_LENGTH else 0)
            if rest := text[end:]:
                self.unfinished[key] = since, _drop_overwritten(rest) if "\r" in rest else rest
            if end:
                self._add(key, text[:end])
        return True

    def skip(self, stream: str, size: int) -> None:
        """Leave out so many bytes, and the unfinished line before them, which may hold the beginning of a secret."""
        with _lock:
            key = stream, threading.get_ident()
            _, beginning = self.unfinished.pop(key, (0.0, ""))
            if masked := self.masked.pop(key, None):
                beginning += masked.held
            if self.parts is not None and not self.has_ended:
                self.parts.skip(size + len(beginning.encode(errors="replace")))

    def collect(self, min_age: float) -> None:
        """Move new text to `_unsaved`, including unfinished lines that are older than `min_age` seconds.

        If `min_age` is 0, include all unfinished lines.
        """
        for key, (since, text) in tuple(self.unfinished.items()):
            if not min_age or (time.monotonic() - since > min_age and not _is_replaceable(text)):
                del self.unfinished[key]
                self._add(key, text, is_last=not min_age)
        if not min_age:
            for key, masked in tuple(self.masked.items()):
                if masked.held:
                    self._add(key, "", is_last=True)
        rows: list[Row] = [*long_output.join(self.reference, self.middle)]
        if self.parts:
            rows += [Part(self.reference, *part) for part in self.parts.take()]
        _unsaved.update({row.key: row for row in rows})
        self.middle = ()

    def end(self) -> None:
        """Collect the remaining text and reject further text, because the next run may soon use the same memory."""
        with _lock:
            if self in _running:
                self.collect(0)
            self.has_ended = True
            _running.discard(self)

    def _add(self, key: tuple[str, int], text: str, *, is_last: bool = False) -> None:
        masked = self.masked.pop(key, None) or MaskedStream(secrets.searches().output)
        stream, text = key[0], masked.add(clean(text), is_last=is_last)
        if not is_last:
            self.masked[key] = masked
        if not text:
            return
        if self.parts is None:
            page = _Process.page
            self.parts = Parts(ProcessMemory() if page is None else SharedMemory(self.reference, page), self._keep)
        self.parts.add(time.monotonic() - self.started_at, stream, text)

    def _keep(self, start: int, text: bytes) -> None:
        # each by itself, because a timeout may interrupt this at any instruction, which would corrupt a shared stream
        self.middle += ((start, len(text), gzip.compress(text, COMPRESSION_LEVEL, mtime=0)),)


_current: ContextVar[Output | None] = ContextVar("output", default=None)


def current() -> Output | None:
    """Return the output of the run that this code belongs to."""
    return _current.get()


def skip(stream: str, size: int) -> None:
    """Leave out so many bytes of the current run's output."""
    if current := _current.get():
        current.skip(stream, size)


def is_full() -> bool:
    """Return whether the current run's output has reached the size that is kept without a gap."""
    current = _current.get()
    return current is None or (current.parts is not None and current.parts.size >= MAX_WHOLE)


def warn(message: str) -> None:
    """Add a warning from Punctual to the current run's output."""
    if current := _current.get():
        current.write(NOTE, f"{message}\n")


def save() -> None:
    """Store all parts in `_unsaved`. May raise Unavailable.

    Call it before the outcome of a run is recorded, so that a run that has ended always has its whole output.
    """
    if not _unsaved:
        return
    with _save_lock:
        with _lock:
            parts = dict(_unsaved)
        (_Process.pass_on or store)(list(parts.values()))
        with _lock:
            for key, part in parts.items():
                if _unsaved.get(key) is part:
                    del _unsaved[key]


@db.relayed
def store(parts: Sequence[Row]) -> None:
    """Write these parts to PostgreSQL. May raise Unavailable.

    After any other error, the parts are dropped, because the outcomes of their runs must still be recorded.
    """
    if not parts:
        return
    try:
        with db.lookups() as session:
            output.store(session, parts)
    except errors.Unavailable:
        raise
    except Exception:
        log.exception("cannot store output, dropping it for runs %s", {str(part.reference.run) for part in parts})


def _save_regularly() -> None:
    while True:
        _has_output.wait()
        time.sleep(SAVE_INTERVAL)
        with _lock:
            for each in _running:
                each.collect(SAVE_INTERVAL)
            if not _running and not _unsaved:
                _has_output.clear()
        try:
            save()
        except errors.Unavailable:
            continue


def install(*, is_pool_process: bool, pass_on: Callable[[list[Row]], None] | None = None) -> None:
    """Capture the output of runs in this process. Call it once, after the fork."""
    _Process.pid, _Process.pass_on = os.getpid(), pass_on
    _Process.page = own_page() if is_pool_process else None
    root = logging.getLogger()
    # the handlers of the worker's own log keep their level and write to the original streams
    for handler in root.handlers:
        handler.setLevel(max(handler.level, root.level))
        if isinstance(handler, logging.StreamHandler) and not isinstance(handler, logging.FileHandler):
            write = MaskedWriter(handler.stream.write).write  # a project may replace the formatter that masks
            handler.setStream(SimpleNamespace(write=write, flush=handler.stream.flush))
    root.setLevel(min(root.level, logging.INFO))
    root.handlers[:0] = replaced_handlers.stand_ins  # first, so that a filter that rewrites also masks the worker's log
    root.addHandler(_LogCapture())
    log_handlers.let_interruptions_pass()
    _redirect(sys.stdout, "stdout")
    _redirect(sys.stderr, "stderr")
    threading.Thread(target=_save_regularly, name="output", daemon=True).start()


def _redirect(file: TextIO, stream: str) -> None:
    """Add text that the code of a run writes to this file to the run's output.

    This replaces the method `write` and not the file, because other modules may have kept a reference to the file.
    """
    write = MaskedWriter(file.write).write

    def capture(text: str) -> int:
        current = _current.get()
        if current is None:
            return write(text)
        if log_handlers.current() is None:
            add(current, text)
        else:
            log_copy.postpone(partial(add, current, text))
        return len(text)

    def add(current: Output, text: str) -> None:
        if not current.write(stream, text):
            write(text)

    file.write = capture  # type: ignore[method-assign]


class _LogCapture(log_copy.LogCopy):
    """Adds log entries of a target to the output of its run, without the values that the project's handlers hide."""

    def wants(self, _record: logging.LogRecord) -> bool:
        return _current.get() is not None

    def write(self, level: str, text: str) -> None:
        current = _current.get()
        if current is None:
            return
        if text == log_copy.LEFT_OUT:
            if current.has_left_out_lines:
                return
            current.has_left_out_lines = True
        current.write(level, text)

    def is_accepted_elsewhere(self, record: logging.LogRecord) -> bool:
        return replaced_handlers.would_accept(record)

    def select(self, handlers: list[logging.Handler], record: logging.LogRecord) -> list[logging.Handler]:
        """Leave out the worker's own handler, because LOG_LEVEL and LOG_FORMAT do not apply to the output."""
        added = [handler for handler in handlers if not logs.is_own(handler)]
        if not added or added == handlers:  # the project has no handler, or has replaced the worker's log
            return added
        return [handler for handler in added if not log_copy.is_for_other_records(handler, record)]


def _is_replaceable(line: str) -> bool:
    """Return whether an unfinished line is a progress bar or reports progress. It is stored once it is complete."""
    return "\r" in line or line[: len(PROGRESS_PREFIX)] == PROGRESS_PREFIX[: len(line)]


def _drop_overwritten(line: str) -> str:
    """Remove the text of an unfinished line that later text after a `\\r` has overwritten.

    The result still starts with `\\r`, so that `_is_replaceable` recognises it.
    """
    return "\r" + last_state(line) + ("\r" if line.endswith("\r") else "")
