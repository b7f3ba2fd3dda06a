"""Copies the output, log lines and stored states of an app's tasks. The app's own log stays as it is."""

import contextlib
import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.utils.log import LoggingProxy

from punctual import context
from punctual.execution import log_copy
from punctual.execution.output import REMARK

Printed = Callable[[str, str], None]
"""Receives the name of a stream or log level, and a text."""


def install(printed: Printed) -> None:
    handler = OutputHandler(printed)
    handler.attach(logging.getLogger())
    if not (tasks := logging.getLogger("celery.task")).propagate:  # the parent of `get_task_logger(…)`
        handler.attach(tasks)
    _copy_output(printed, sys.stdout, "stdout")
    if sys.stderr is not sys.stdout:  # Celery may use one object for both
        _copy_output(printed, sys.stderr, "stderr")


class OutputHandler(log_copy.LogCopy):
    """Adds what a task logs to its output."""

    def __init__(self, printed: Printed) -> None:
        super().__init__()
        self.printed = printed

    def wants(self, record: logging.LogRecord) -> bool:
        # Celery's records contain results and the output of tasks
        return _is_in_run() and not record.name.startswith("celery.")

    def write(self, level: str, text: str) -> None:
        self.printed(level, text)


def _is_in_run() -> bool:
    try:
        context.current_run()
    except RuntimeError:
        return False
    return True


def _copy_output(printed: Printed, file: Any, stream: str) -> None:
    """Also add what is written to this file to the output of the run. The file itself stays in place.

    Progress is only for Punctual, so it is not written to the file. If Celery redirects the file into the log, the
    output gets only the text that the log shows.
    """
    write = file.write

    def add(text: str) -> None:
        if not log_copy.postpone(partial(printed, stream, text)):
            printed(stream, text)

    def copy(data: str | bytes) -> Any:
        text = data.decode(errors="replace") if isinstance(data, bytes) else str(data)  # click writes bytes
        if text.startswith("::progress "):
            printed(stream, text)
            return None
        message = text.rstrip("\n")
        if not (isinstance(file, LoggingProxy) and message.strip() and _is_in_run()):
            add(text)
            return write(data)
        with log_copy.collect(file.logger) as logged:
            size = write(data)
        if logged or file.logger.filters:  # otherwise it is below the worker's log level, which does not hide prints
            text = "".join(logged) + text.removeprefix(message)
            if not any(logged):
                printed(REMARK, log_copy.LEFT_OUT)
        add(text)
        return size

    with contextlib.suppress(AttributeError):  # the app has replaced the file by an object that cannot be changed
        file.write = copy


def watch_states(backend: Any, stored: Callable[[str, str, Any], None]) -> None:
    """Call `stored(task_id, state, result)` for each state. Reading it back could return that of an earlier attempt."""
    if "punctual_watches" in vars(backend):
        return
    replaced = vars(backend).get("store_result")

    def store_result(task_id: str, result: Any, state: str, *args: Any, **options: Any) -> Any:
        stored(task_id, state, result)
        store = replaced or partial(type(backend).store_result, backend)
        return store(task_id, result, state, *args, **options)

    vars(backend).update(store_result=store_result, punctual_watches=True)
