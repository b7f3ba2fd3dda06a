"""Copies log records to the output of a run, without the values that the app's own handlers hide."""

import contextlib
import json
import logging
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache
from types import FunctionType

from punctual.execution import log_handlers, quiet_loggers
from punctual.execution.log_handlers import Observation
from punctual.execution.output import REMARK

ROUTING_FILTERS = {"logging.Filter", "django.utils.log.RequireDebugTrue", "django.utils.log.RequireDebugFalse"}
"""Filters that choose a destination for a record, whatever it contains."""

LEFT_OUT = "Log lines were left out of this output, because no log handler of your project accepted them.\n"
"""A remark that the output of an attempt has at most once."""

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_ESCAPE = re.compile(r"\\(?:u[\da-fA-F]{4}|[nrt])")
_WORD = re.compile(r"\w+")

_collected: ContextVar[tuple[logging.Logger, list[str]] | None] = ContextVar("collected", default=None)


class LogCopy(logging.NullHandler):
    """Marks a logger whose records are copied. A record is copied after all other handlers have treated it."""

    def __init__(self) -> None:
        super().__init__()
        _wrap_loggers()

    def attach(self, logger: logging.Logger) -> None:
        """Mark a logger. A first handler would switch off `basicConfig` and `logging.lastResort`."""
        if logger.handlers:
            logger.addHandler(self)
        else:
            vars(logger)["punctual_copies"] = [self]

    def wants(self, record: logging.LogRecord) -> bool:
        """Return whether a record belongs to the output of a run."""
        raise NotImplementedError

    def write(self, level: str, text: str) -> None:
        raise NotImplementedError

    def select(self, handlers: list[logging.Handler], record: logging.LogRecord) -> list[logging.Handler]:  # noqa: ARG002
        """Return the handlers that decide about a record. Without any, the record is copied as it is."""
        return handlers

    def is_accepted_elsewhere(self, record: logging.LogRecord) -> bool:  # noqa: ARG002
        """Return whether the project has configured a handler for this record that is no longer called."""
        return False

    def copy(self, observation: Observation) -> None:
        record = observation.record
        try:
            if not observation.direct:
                observation.echoes.clear()  # `logging.lastResort` has printed the same text
                text = self.format(record) if self.filter(record) else None
            elif _is_hidden(observation, is_accepted_elsewhere=self.is_accepted_elsewhere(record)):
                text = None
            else:
                text = _visible_text(observation, may_add_prefix=True)
        except log_handlers.interruptions():
            raise
        except Exception:  # noqa: BLE001 - logging must not raise
            self.handleError(record)
            return
        _add_echoes(observation)
        if text is not None:
            stream = REMARK if vars(record).get("punctual_is_remark") else record.levelname.lower()
            self.write(stream, f"{text}\n")  # may interrupt the run
        elif record.levelno >= logging.INFO or _is_dropped(observation):  # most logs skip DEBUG by their level
            self.write(REMARK, LEFT_OUT)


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
    """Patch `callHandlers`, as Sentry does. A handler would miss the work of the handlers that follow it."""
    call_handlers = logging.Logger.callHandlers
    is_original = type(call_handlers) is FunctionType and call_handlers.__globals__ is vars(logging)

    def call_and_copy(logger: logging.Logger, record: logging.LogRecord) -> None:
        with _copying(logger, record):
            if not (is_original and logger.hasHandlers()):
                call_handlers(logger, record)
                return
            # Calling the original would add a frame, and some handlers expect the caller at a fixed depth.
            for each in with_parents(logger):
                for handler in each.handlers:
                    if record.levelno >= handler.level:
                        handler.handle(record)

    logging.Logger.callHandlers = log_handlers.as_part_of_logging(call_and_copy)  # type: ignore[method-assign]


@contextlib.contextmanager
def _copying(logger: logging.Logger, record: logging.LogRecord) -> Iterator[None]:
    """Copy a record after the block has passed it to the handlers."""
    collected = _collected.get()
    texts = collected[1] if collected and collected[0] is logger else None
    if texts is None and quiet_loggers.hides(logger, record.levelno, record.msg):
        with log_handlers.observe(record, []):  # to discard the echoes of the handlers that print it
            yield
        return
    copier, handlers = _find_handlers(logger, record)
    # a record that a handler logs needs its own observation, to keep it apart from the outer record
    if copier is None and texts is None and log_handlers.current() is None:
        yield
        return
    with log_handlers.observe(record, handlers) as observation:
        yield
    if texts is not None:
        texts.append("" if _is_hidden(observation) else _visible_text(observation, may_add_prefix=False))
    if copier is None:
        _add_echoes(observation)
    else:
        copier.copy(observation)


def with_parents(logger: logging.Logger | None) -> Iterator[logging.Logger]:
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


def _find_handlers(logger: logging.Logger, record: logging.LogRecord) -> tuple[LogCopy | None, list[logging.Handler]]:
    copier, handlers = None, []
    for each in with_parents(logger):
        for handler in (*each.handlers, *vars(each).get("punctual_copies", ())):
            if isinstance(handler, LogCopy) and record.levelno >= handler.level and handler.wants(record):
                copier = handler
            elif isinstance(handler, logging.Handler) and not isinstance(handler, logging.NullHandler):
                handlers.append(handler)
    if copier is not None:
        handlers = copier.select(handlers, record)
    return copier, handlers


def _add_echoes(observation: Observation) -> None:
    for add in observation.echoes:
        add()


def _visible_text(observation: Observation, *, may_add_prefix: bool) -> str:
    """Return the text that no handler masks. Discard the echoes that may show more."""
    handlings = observation.direct | observation.queued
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


def _is_hidden(observation: Observation, *, is_accepted_elsewhere: bool = False) -> bool:
    """Return whether a record has reached handlers, and none of them accepts it."""
    handlings = observation.direct | observation.queued
    accepting = [handler for handler, handling in handlings.items() if handling.is_accepted]
    if not _is_dropped(observation):
        return bool(handlings) and not accepting
    # The stand-in of a replaced handler masks records of any level, but must not reveal those below the original's.
    levels = [getattr(handler, "punctual_original_level", logging.NOTSET) for handler in accepting]
    return not is_accepted_elsewhere and all(observation.record.levelno < level for level in levels)


def _is_dropped(observation: Observation) -> bool:
    return any(handling.is_dropped for handling in (observation.direct | observation.queued).values())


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
