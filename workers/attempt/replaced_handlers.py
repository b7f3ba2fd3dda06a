"""The root handlers of a project. The worker's log replaces them, as in Celery, but their masking still applies."""

import logging

from celery.exceptions import SoftTimeLimitExceeded

from app.telemetry import logs

stand_ins: list[logging.Handler] = []


class _StandIn(logging.Handler):
    """Filters and formats the records of runs like another handler, for `log_copy` to observe. It writes nothing."""

    def __init__(self, original: logging.Handler) -> None:
        super().__init__(original.level)
        self.filters, self.formatter = original.filters, original.formatter

    def handle(self, record: logging.LogRecord) -> bool:
        if logs.context.get() is None:  # not a record of a run
            return False
        try:
            if verdict := self.filter(record):
                self.format(verdict if isinstance(verdict, logging.LogRecord) else record)
        except SoftTimeLimitExceeded:
            raise
        except Exception:  # noqa: BLE001 - a filter that needs a web request must not fail the run
            return False
        return bool(verdict)


def remember() -> None:
    """Make a stand-in for each root handler that may hide values. Call this before the handlers are replaced."""
    for handler in logging.getLogger().handlers:
        has_own_formatter = handler.formatter is not None and type(handler.formatter) is not logging.Formatter
        if (handler.filters or has_own_formatter) and not logs.is_own(handler):
            stand_ins.append(_StandIn(handler))
