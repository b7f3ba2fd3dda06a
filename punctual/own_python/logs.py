"""Copies log records to standard output, from where the worker adds them to the run's output."""

import logging
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TextIO

from punctual.execution import log_copy, log_handlers
from punctual.own_python import MARKS, info_records


class Capture(log_copy.LogCopy):
    """Copies each record that no handler of the project prints. The project's logging setup works as in a script."""

    def __init__(self) -> None:
        super().__init__()
        self.pipe = os.dup(1)  # the function may redirect its standard output
        self.thread = threading.local()
        self.remarks: set[str] = set()
        self.is_importing = True
        """Libraries log their setup, which would fill the output of each run."""

    def install(self) -> None:
        info_records.install(lambda: not self.is_importing, self.add)
        self.attach(logging.root)
        log_handlers.let_interruptions_pass()
        self._watch(sys.stdout)
        self._watch(sys.stderr)

    def wants(self, record: logging.LogRecord) -> bool:
        return not self.is_importing or record.levelno >= logging.WARNING

    def copy(self, observation: log_handlers.Observation) -> None:
        self.thread.observation = observation
        super().copy(observation)

    def write(self, level: str, text: str) -> None:
        if text == log_copy.LEFT_OUT or not _is_printed(self.thread.observation):
            self.add(level, text)

    def add(self, level: str, text: str) -> None:
        if text in {log_copy.LEFT_OUT, info_records.LEVEL_ADVICE}:
            if text in self.remarks:
                return
            self.remarks.add(text)
        self.send(level, text)

    def send(self, level: str, text: str) -> None:
        data = f"{MARKS.get(level, MARKS['info'])}{text}{MARKS['stdout']}".encode(errors="replace")
        with suppress(OSError):  # the worker has died, and a `finally` block must still finish
            while data:
                data = data[os.write(self.pipe, data) :]

    def _watch(self, file: TextIO) -> None:
        """Delay a text that a log handler prints, because a later handler may mask it."""
        own_write: Callable[[str], int] = file.write

        def write(text: str) -> int:
            observation = log_handlers.current()
            if observation is None:
                return own_write(text)
            observation.echoes.append(partial(self.send, observation.record.levelname.lower(), text))
            return len(text)

        file.write = write  # type: ignore[method-assign]


def _is_printed(observation: log_handlers.Observation) -> bool:
    """Return whether a handler has printed a record, or will print it from a queue."""
    for handler, handling in observation.queued.items():
        if handling.is_accepted and getattr(handler, "stream", None) in (sys.stdout, sys.stderr):
            return True
    return bool(observation.echoes)
