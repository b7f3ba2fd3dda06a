"""Copies the output, log lines and stored states of an app's tasks. The app's own log stays as it is."""

import contextlib
import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded

Printed = Callable[[str, str], None]
"""Receives the name of a stream or log level, and a text."""


def install(printed: Printed) -> None:
    handler = OutputHandler(printed)
    logging.getLogger().addHandler(handler)
    if not (tasks := logging.getLogger("celery.task")).propagate:  # the parent of `get_task_logger(…)`
        tasks.addHandler(handler)
    _copy_output(printed, sys.stdout, "stdout")
    if sys.stderr is not sys.stdout:  # Celery may use one object for both
        _copy_output(printed, sys.stderr, "stderr")


class OutputHandler(logging.Handler):
    """Adds what a task logs to its output."""

    def __init__(self, printed: Printed) -> None:
        super().__init__()
        self.printed = printed

    def emit(self, record: logging.LogRecord) -> None:
        if record.name.startswith("celery."):  # these contain results and the output of tasks
            return
        try:
            text = self.format(record)
        except SoftTimeLimitExceeded:
            raise
        except Exception:  # noqa: BLE001 - logging must not raise
            self.handleError(record)
        else:
            self.printed(record.levelname.lower(), f"{text}\n")  # may interrupt the task


def _copy_output(printed: Printed, file: Any, stream: str) -> None:
    """Also add what is written to this file to the output of the run. The file itself stays in place.

    Progress is only for Punctual, so it is not written to the file.
    """
    write = file.write

    def copy(data: str | bytes) -> Any:
        text = data.decode(errors="replace") if isinstance(data, bytes) else str(data)  # click writes bytes
        printed(stream, text)
        return None if text.startswith("::progress ") else write(data)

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
