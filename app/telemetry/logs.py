"""Configures logging: one line per event on standard output, as JSON or as plain text."""

import logging
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, TextIO

import structlog

from app import secrets, settings
from punctual.execution import quiet_loggers

context: ContextVar[Callable[[], Mapping[str, Any]] | None] = ContextVar("context", default=None)
"""Returns the fields to add to a log line. It is only called when a line is logged, because most runs log nothing."""


class _QuietHandler(logging.StreamHandler[TextIO]):
    """Skips the routine records of libraries. `filters` stays empty, because `is_own` checks it."""

    def filter(self, record: logging.LogRecord) -> Any:
        is_hidden = quiet_loggers.hides(logging.getLogger(record.name), record.levelno, record.msg)
        return not is_hidden and super().filter(record)


def configure() -> None:
    """Send the logs of this process, Celery's included, through one formatter."""
    config = settings.load()
    shared: list[Any] = [
        structlog.contextvars.merge_contextvars,
        _add_context,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    renderers: list[Any] = (
        [structlog.dev.ConsoleRenderer(colors=sys.stdout.isatty(), exception_formatter=structlog.dev.plain_traceback)]
        if config.LOG_FORMAT == "console"
        else [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
    )
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=shared,
        processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderers, _mask],
    )
    handler = _QuietHandler(sys.stdout)
    handler.setFormatter(formatter)
    root = logging.getLogger()
    root.handlers = [handler]
    root.setLevel(config.LOG_LEVEL)
    for name in quiet_loggers.NAMES:
        logger = logging.getLogger(name)
        # Celery logs Punctual's own messages. A level on another child would override a later level on its parent.
        if name.startswith("celery.") or not (logger.level or "." in name):
            logger.setLevel(quiet_loggers.DefaultLevel(max(logging.WARNING, root.level)))


def is_own(handler: logging.Handler) -> bool:
    """Return whether `configure` has made this handler, and no project has given it a filter or formatter."""
    return not handler.filters and _mask in getattr(handler.formatter, "processors", ())


def _mask(_logger: Any, _method: str, line: Any) -> str:
    return secrets.mask(line)


def _add_context(_logger: Any, _method: str, line: dict[str, Any]) -> dict[str, Any]:
    fields = context.get()
    return line if fields is None else {**fields(), **line}
