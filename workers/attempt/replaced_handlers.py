"""The root handlers of a project. The worker's log replaces them, as in Celery, but their masking still applies."""

import logging
import sys
from collections.abc import Iterable
from logging.handlers import MemoryHandler, QueueHandler
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded

from app.telemetry import logs

stand_ins: list[logging.Handler] = []

_plain_levels: set[int] = set()
"""The levels of the replaced handlers that hide nothing, and so need no stand-in."""


class _StandIn(logging.Handler):
    """Filters and formats the records of runs like another handler, for `log_copy` to observe. It writes nothing."""

    def __init__(self, original: logging.Handler) -> None:
        super().__init__()
        self.original = original
        self.filters = original.filters
        self.punctual_original_level = original.level

    def filter(self, record: logging.LogRecord) -> Any:
        return self.original.filter(record)

    def format(self, record: logging.LogRecord) -> str:
        return self.original.format(record)

    def handle(self, record: logging.LogRecord) -> bool:
        if logs.context.get() is None:  # not a record of a run
            return False
        try:
            if verdict := self.filter(record):
                self.format(verdict if isinstance(verdict, logging.LogRecord) else record)
        except SoftTimeLimitExceeded:
            raise
        except Exception as exc:  # noqa: BLE001 - a filter that needs a web request must not fail the run
            sys.stderr.write(f"A log line is hidden, because your filter or formatter raised {type(exc).__name__}.\n")
            return False
        return bool(verdict)


def remember() -> None:
    """Keep the masking of the root handlers. Call this before they are replaced."""
    stand_ins.extend(make_stand_ins(logging.getLogger().handlers))


def make_stand_ins(handlers: Iterable[logging.Handler]) -> list[logging.Handler]:
    """Return stand-ins for the handlers that may hide values, and note the levels of the others."""
    made: list[logging.Handler] = []
    for handler in handlers:
        if logs.is_own(handler):
            continue
        if _may_hide(handler):
            made.append(_StandIn(handler))
        elif not isinstance(handler, logging.NullHandler | QueueHandler | MemoryHandler):
            _plain_levels.add(handler.level)
    return made


def would_accept(record: logging.LogRecord) -> bool:
    """Return whether a replaced handler without a stand-in would accept a record."""
    if not any(map(logs.is_own, logging.root.handlers)):  # the project's later rules for its root handlers decide
        return False
    return any(record.levelno >= level for level in _plain_levels)


def _may_hide(handler: logging.Handler) -> bool:
    if handler.formatter is not None and type(handler.formatter) is not logging.Formatter:
        return True
    kind = type(handler)
    return bool(handler.filters) or (kind.format, kind.filter) != (logging.Handler.format, logging.Handler.filter)
