"""Copies log records to the output of a run, without the values that the app's own handlers hide."""

import contextlib
import json
import logging
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache
from typing import Any

from punctual.execution import log_handlers
from punctual.execution.log_handlers import Observation

ROUTING_FILTERS = {"logging.Filter", "django.utils.log.RequireDebugTrue", "django.utils.log.RequireDebugFalse"}
"""Filters that choose a destination for a record, whatever it contains."""

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_ESCAPE = re.compile(r"\\(?:u[\da-fA-F]{4}|[nrt])")
_WORD = re.compile(r"\w+")

_collected: ContextVar[tuple[logging.Logger, list[str]] | None] = ContextVar("collected", default=None)


class LogCopy(logging.NullHandler):
    """Marks a logger whose records are copied. A record is copied after all other handlers have treated it."""

    def __init__(self) -> None:
        super().__init__()
        _wrap_loggers()

    def wants(self, record: logging.LogRecord) -> bool:
        """Return whether a record belongs to the output of a run."""
        raise NotImplementedError

    def write(self, level: str, text: str) -> None:
        raise NotImplementedError

    def select(self, handlers: list[logging.Handler], record: logging.LogRecord) -> list[logging.Handler]:  # noqa: ARG002
        """Return the handlers that decide about a record. Without any, the record is copied as it is."""
        return handlers

    def copy(self, observation: Observation) -> None:
        record = observation.record
        try:
            if observation.direct:
                text = _visible_text(observation, may_add_prefix=True)
            else:
                text = self.format(record) if self.filter(record) else None
        except log_handlers.interruptions():
            raise
        except Exception:  # noqa: BLE001 - logging must not raise
            self.handleError(record)
            return
        _add_echoes(observation)
        if text is not None:
            self.write(record.levelname.lower(), f"{text}\n")  # may interrupt the run


def postpone(add: Callable[[], object]) -> bool:
    """Delay adding a text that a handler prints, because a later handler may mask it. Return False outside handlers."""
    observation = log_handlers.current()
    if observation is not None:
        observation.echoes.append(add)
    return observation is not None


@contextlib.contextmanager
def collect(logger: logging.Logger) -> Iterator[list[str]]:
    """Collect the visible text of each record that the block logs to this logger."""
    texts: list[str] = []
    token = _collected.set((logger, texts))
    try:
        yield texts
    finally:
        _collected.reset(token)


def is_for_other_records(handler: logging.Handler, record: logging.LogRecord) -> bool:
    """Return whether a handler skips a record only because it serves higher levels, another logger or another mode."""
    if record.levelno < handler.level:
        return True
    return _only_routes(handler) and not logging.Filterer.filter(handler, record)  # these filters have no state


@cache
def _wrap_loggers() -> None:
    """Wrap `callHandlers`, as Sentry does. A handler would miss the work of the handlers that follow it."""
    call_handlers = logging.Logger.callHandlers

    def call_and_copy(logger: logging.Logger, record: logging.LogRecord) -> None:
        copier, handlers = _find_handlers(logger, record)
        collected = _collected.get()
        texts = collected[1] if collected and collected[0] is logger else None
        # a record that a handler logs needs its own observation, to keep it apart from the outer record
        if not (copier and handlers) and texts is None and log_handlers.current() is None:
            call_handlers(logger, record)
            if copier is not None:
                copier.copy(Observation(record, {}))
            return
        with log_handlers.observe(record, handlers) as observation:
            call_handlers(logger, record)
        if texts is not None:
            texts.append(_visible_text(observation, may_add_prefix=False) or "")
        if copier is None:
            _add_echoes(observation)
        else:
            copier.copy(observation)

    logging.Logger.callHandlers = call_and_copy  # type: ignore[assignment]


def _find_handlers(logger: Any, record: logging.LogRecord) -> tuple[LogCopy | None, list[logging.Handler]]:
    copier, handlers = None, []
    while logger is not None:
        for handler in logger.handlers:
            if isinstance(handler, LogCopy) and record.levelno >= handler.level and handler.wants(record):
                copier = handler
            elif isinstance(handler, logging.Handler) and not isinstance(handler, logging.NullHandler):
                handlers.append(handler)
        logger = logger.parent if logger.propagate else None
    if copier is not None:
        handlers = copier.select(handlers, record)
    return copier, handlers


def _add_echoes(observation: Observation) -> None:
    for add in observation.echoes:
        add()


def _visible_text(observation: Observation, *, may_add_prefix: bool) -> str | None:
    """Return the text that no handler hides, or None for a hidden record. Discard the echoes that may show more."""
    handlings = observation.direct | observation.queued
    if handlings and _is_hidden(handlings):
        return None
    plain = log_handlers.plain_text(observation.record)
    texts = set()
    for handling in handlings.values():
        text = handling.written.removesuffix("\n") or handling.formatted
        if handling.is_accepted and text is not None:
            texts.add(text)
    changed = [text for text in texts if not _contains(text, plain)]
    if len(texts) > 1 and (changed or any(handler.filters for handler in handlings)):
        observation.echoes.clear()
    if not changed:
        return plain
    if len(texts) == 1 and may_add_prefix:
        return changed[0]
    return _mask_missing_words(plain, changed)  # each handler's text may show a value that another one masks


def _is_hidden(handlings: dict[logging.Handler, log_handlers.Handling]) -> bool:
    accepting = [handler for handler, handling in handlings.items() if handling.is_accepted]
    if not accepting:
        return True
    if any(map(_is_console, accepting)):  # filters commonly split a log between stdout and stderr
        return False
    return any(handling.is_dropped and not _only_routes(handler) for handler, handling in handlings.items())


def _is_console(handler: logging.Handler) -> bool:
    stream = getattr(handler, "stream", None)
    return stream is not None and stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)


def _only_routes(handler: logging.Handler) -> bool:
    """Return whether a handler has filters, and all of them are ROUTING_FILTERS."""
    names = {f"{type(each).__module__}.{type(each).__name__}" for each in handler.filters}
    return bool(names) and names <= ROUTING_FILTERS


def _contains(text: str, plain: str) -> bool:
    """Return whether a handler's text has the whole plain text, perhaps with colours or in JSON."""
    if plain in text or plain in _COLOUR.sub("", text):
        return True
    return json.dumps(plain) in text or json.dumps(plain, ensure_ascii=False) in text


def _mask_missing_words(plain: str, texts: list[str]) -> str:
    words = _count_words(plain)
    missing: set[str] = set()
    for text in texts:
        missing.update(words - _count_words(text))

    def mask(part: re.Match[str]) -> str:
        return part[0] if missing.isdisjoint(_count_words(part[0])) else "***"

    return re.sub(r"\S+", mask, plain)


def _count_words(text: str) -> Counter[str]:
    text = _COLOUR.sub("", text)
    text = _ESCAPE.sub(lambda escape: json.loads(f'"{escape[0]}"'), text)
    return Counter(_WORD.findall(text))
