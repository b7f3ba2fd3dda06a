"""Configures logging: one line per event on standard output, as JSON or as plain text."""

import logging
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any

import structlog

from app import secrets, settings
from punctual.execution import quiet_loggers

context: ContextVar[Callable[[], Mapping[str, Any]] | None] = ContextVar("context", default=None)
"""Returns the fields to add to a log line. It is only called when a line is logged, because most runs log nothing."""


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
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(formatter)
    root = logging.getLogger()
    root.handlers = [handler]
    root.setLevel(config.LOG_LEVEL)
    for name, level in quiet_loggers.LEVELS.items():
        logging.getLogger(name).setLevel(max(level, root.level))


def is_own(handler: logging.Handler) -> bool:
    """Return whether `configure` has made this handler, and no project has given it a filter or formatter."""
    return not handler.filters and _mask in getattr(handler.formatter, "processors", ())


def _mask(_logger: Any, _method: str, line: Any) -> str:
    return secrets.mask(line)


def _add_context(_logger: Any, _method: str, line: dict[str, Any]) -> dict[str, Any]:
    fields = context.get()
    return line if fields is None else {**fields(), **line}
