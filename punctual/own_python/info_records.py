"""Adds INFO records to the output of a call whose project has chosen no log level.

A lower level of the root logger would also send them to the project's handlers. So these records are made apart from
the project's loggers, and reach no handler or filter.
"""

import logging
import logging.handlers
from collections.abc import Callable
from typing import Any

from punctual.execution import log_copy, log_handlers, quiet_loggers
from punctual.execution.output import REMARK

FORWARDING_HANDLERS = (logging.handlers.QueueHandler, logging.handlers.MemoryHandler)

LEVEL_ADVICE = "INFO lines were left out of this output. To keep them, set your root logger and its handlers to INFO.\n"
"""A remark that the output of an attempt has at most once."""

DEFAULT_LEVEL = quiet_loggers.DefaultLevel(logging.WARNING)
"""Equals WARNING, but is another object than a WARNING that the project has chosen."""


def install(is_wanted: Callable[[], bool], write: Callable[[str, str], None]) -> None:
    """Replace the methods that skip these records. A wrapper would add a frame, and some handlers count frames."""

    def info(logger: logging.Logger, msg: object, *args: object, **kwargs: Any) -> None:
        if logger.isEnabledFor(logging.INFO):
            logger._log(logging.INFO, msg, args, **kwargs)  # noqa: SLF001 - as the original does
        elif is_wanted() and _lacks_level(logger, logging.INFO):
            _copy(logger, write, logging.INFO, msg, args, **kwargs)

    def log(logger: logging.Logger, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        if logger.isEnabledFor(level):
            logger._log(level, msg, args, **kwargs)  # noqa: SLF001
        elif is_wanted() and _lacks_level(logger, level):
            _copy(logger, write, level, msg, args, **kwargs)

    def adapt(adapter: Any, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        if adapter.isEnabledFor(level) or _lacks_level(adapter, level):
            msg, kwargs = adapter.process(msg, kwargs)
            adapter.logger.log(level, msg, *args, **kwargs)

    if logging.root.level == logging.WARNING:
        logging.root.setLevel(DEFAULT_LEVEL)
    logging.Logger.info = log_handlers.as_part_of_logging(info)  # type: ignore[method-assign]
    logging.Logger.log = log_handlers.as_part_of_logging(log)  # type: ignore[method-assign]
    logging.LoggerAdapter.log = log_handlers.as_part_of_logging(adapt)  # type: ignore[method-assign]


def _lacks_level(logger: Any, level: int) -> bool:
    """Return whether a record misses the root logger only because of Python's default level."""
    while isinstance(logger, logging.LoggerAdapter):
        logger = logger.logger
    if level < logging.INFO or not isinstance(logger, logging.Logger):
        return False
    if logger.getEffectiveLevel() is not DEFAULT_LEVEL or logger.disabled or level <= logger.manager.disable:
        return False
    return logging.root in log_copy.with_parents(logger) and not quiet_loggers.hides(logger, level)


def _copy(logger: logging.Logger, write: Callable[[str, str], None], level: int, /, *args: Any, **kwargs: Any) -> None:
    if _may_hide(logger, level):
        write(REMARK, LEVEL_ADVICE)
        return
    twin = object.__new__(type(logger))  # of the same class, which may mask its records
    vars(twin).update(vars(logger))
    vars(twin)["callHandlers"] = lambda record: write(record.levelname.lower(), f"{log_handlers.plain_text(record)}\n")
    try:
        twin._log(level, *args, **kwargs)
    except log_handlers.interruptions():
        raise
    except Exception:  # noqa: BLE001 - a script never makes this record, so its faults must not fail the run
        return


def _may_hide(logger: logging.Logger, level: int) -> bool:
    """Return whether the project's setup could drop or mask a record. Trying it would change the state of filters."""
    handlers = [handler for each in log_copy.with_parents(logger) for handler in each.handlers]
    handlers = [handler for handler in handlers if not isinstance(handler, logging.NullHandler)]
    reached = [handler for handler in handlers if level >= handler.level]
    if logger.filters or (handlers and not reached):
        return True
    return not all(map(_is_plain, reached))


def _is_plain(handler: logging.Handler) -> bool:
    if handler.filters or isinstance(handler, FORWARDING_HANDLERS):
        return False
    is_standard = type(handler).__module__ in {"logging", "logging.handlers"}
    return is_standard and (handler.formatter is None or type(handler.formatter) is logging.Formatter)
