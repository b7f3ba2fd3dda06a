"""Observes how an app's log handlers treat a record. No filter is called twice, because filters may have a state."""

import contextlib
import copy
import gc
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from logging.handlers import MemoryHandler, QueueHandler, QueueListener
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakKeyDictionary

from punctual.execution.endings import Interrupted


@dataclass
class Handling:
    """How one handler has treated a record. With too high a level or an error, it neither accepts nor drops it."""

    is_accepted: bool = False
    is_dropped: bool = False
    formatted: str | None = None
    written: str = ""
    """The text that reached the stream of a handler with its own `emit`, which may mask it after formatting."""


@dataclass
class Observation:
    """The way of one record through the handlers."""

    record: logging.LogRecord
    direct: dict[logging.Handler, Handling]
    queued: dict[logging.Handler, Handling] = field(default_factory=dict)
    """The handlers behind a queue or buffer."""
    latest: Handling = field(default_factory=Handling)
    echoes: list[Callable[[], object]] = field(default_factory=list)
    """Each adds a text to the output that a handler has written to stdout or stderr."""
    thread: int = field(default_factory=threading.get_ident)


_observation: ContextVar[Observation | None] = ContextVar("observation", default=None)


def current() -> Observation | None:
    observation = _observation.get()
    if observation is None or observation.thread != threading.get_ident():  # a thread may inherit the context
        return None
    return observation


@contextlib.contextmanager
def observe(record: logging.LogRecord, handlers: list[logging.Handler]) -> Iterator[Observation]:
    """Observe these handlers while the block passes the record to them."""
    for handler in handlers:
        _watch(handler).watch_stream()
    observation = Observation(record, {handler: Handling() for handler in handlers})
    token = _observation.set(observation)
    try:
        yield observation
    finally:
        _observation.reset(token)


def interruptions() -> tuple[type[Exception], ...]:
    """Return the exceptions of a timeout or cancellation. This package must not import Celery."""
    exceptions = sys.modules.get("celery.exceptions")
    return (Interrupted, exceptions.SoftTimeLimitExceeded) if exceptions else (Interrupted,)


def let_interruptions_pass() -> None:
    """Keep `logging` from dropping a timeout or cancellation that arrives in a handler, as it does with any error."""
    handle_error = logging.Handler.handleError

    def raise_or_handle(handler: logging.Handler, record: logging.LogRecord) -> None:
        if isinstance(exc := sys.exception(), interruptions()):
            raise exc
        handle_error(handler, record)

    logging.Handler.handleError = raise_or_handle  # type: ignore[assignment]


def plain_text(record: logging.LogRecord) -> str:
    """Return the message and the traceback. It formats a copy, because a record caches its traceback's text."""
    if not (record.exc_info or record.exc_text or record.stack_info):
        return record.getMessage()
    return logging.Formatter().format(copy.copy(record))


def as_part_of_logging(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a copy of a function whose frames seem to belong to `logging`. It sees only the globals that exist now.

    To find the origin of a record, Loguru's bridge skips these frames by their file, and structlog by their module.
    """
    code = function.__code__.replace(co_filename=logging.__file__)
    return FunctionType(code, function.__globals__ | {"__name__": logging.__name__}, closure=function.__closure__)


class _Watcher:
    """Wraps the methods of one handler."""

    def __init__(self, handler: Any) -> None:
        self.handler = handler
        self.own_filter, self.own_format = handler.filter, handler.format
        self.verdicts: WeakKeyDictionary[logging.LogRecord, tuple[Any, dict[str, Any]]] = WeakKeyDictionary()
        """The result of the filters for each queued record, and the record's attributes after them."""
        self.stream: object = None
        self.queue: object = None
        self.listener: QueueListener | None = None
        handler.filter = MethodType(as_part_of_logging(_Watcher.filter), self)
        handler.format = MethodType(as_part_of_logging(_Watcher.format), self)
        if isinstance(handler, QueueHandler):
            self.own_enqueue = handler.enqueue
            vars(handler)["enqueue"] = self.enqueue

    def filter(self, record: logging.LogRecord) -> Any:
        if self.verdicts and record in self.verdicts:
            verdict, attributes = self.verdicts.pop(record)
            record.__dict__ = attributes
        else:
            verdict = self.own_filter(record)
        observation = current()
        if observation is None or self.handler not in observation.direct:
            return verdict
        handling = observation.latest = observation.direct[self.handler]
        handling.is_dropped = not verdict
        handling.is_accepted = bool(verdict) and not isinstance(self.handler, QueueHandler | MemoryHandler)
        if isinstance(verdict, logging.LogRecord):  # since Python 3.12, a filter may replace the record
            record = verdict
        if verdict and isinstance(self.handler, MemoryHandler) and self.handler.target:
            _watch(self.handler.target).preview(observation, record, copy.copy(record))
        return verdict

    def format(self, record: logging.LogRecord) -> Any:
        observation = current()
        if observation is None or self.handler not in observation.direct:
            return self.own_format(record)
        handling = observation.direct[self.handler]
        try:
            text = self.own_format(record)
        except Exception:
            handling.is_accepted = False
            raise
        # Django's `mail_admins` formats a copy without the traceback, but only because it renders that by itself
        is_partial = observation.record.exc_info and not record.exc_info and hasattr(self.handler, "send_mail")
        if not is_partial or plain_text(record) not in str(text):
            handling.formatted = str(text)
        return text

    def enqueue(self, record: logging.LogRecord) -> None:
        observation = current()
        if observation and isinstance(record, logging.LogRecord) and (listener := self._find_listener()):
            twin = listener.prepare(copy.copy(record))
            for handler in listener.handlers:
                is_too_low = listener.respect_handler_level and record.levelno < handler.level
                if not is_too_low and not isinstance(handler, logging.NullHandler | QueueHandler | MemoryHandler):
                    _watch(handler).preview(observation, record, twin)
        self.own_enqueue(record)

    def preview(self, observation: Observation, record: logging.LogRecord, twin: logging.LogRecord) -> None:
        """Filter and format the twin of a queued record now, because the run may end before the queue is read."""
        handling = observation.queued[self.handler] = Handling()
        try:
            verdict = self.own_filter(twin)
            handling.is_dropped = not verdict
            if verdict is twin:
                verdict = True
            self.verdicts[record] = verdict, dict(vars(twin))
            if isinstance(verdict, logging.LogRecord):
                twin = copy.copy(verdict)
            if verdict:
                handling.formatted = str(self.own_format(twin))
                handling.is_accepted = True
        except interruptions():
            raise
        except Exception:  # noqa: BLE001 - the queue's reader gets the same error, and reports it
            return

    def watch_stream(self) -> None:
        handler = self.handler
        if not isinstance(handler, logging.StreamHandler) or handler.stream in (self.stream, None):
            return
        self.stream = handler.stream
        if type(handler).emit.__module__ in {"logging", "logging.handlers"}:
            return
        own_write = handler.stream.write

        def write(text: str) -> Any:
            if observation := current():
                observation.latest.written += str(text)
            return own_write(text)

        with contextlib.suppress(AttributeError, TypeError):  # the stream cannot be changed
            if "punctual_watches" not in vars(handler.stream):
                handler.stream.write = write
                handler.stream.punctual_watches = True

    def _find_listener(self) -> QueueListener | None:
        if listener := getattr(self.handler, "listener", None):
            self.listener = listener
        elif self.queue is not self.handler.queue:
            self.queue = self.handler.queue
            self.listener = _search_listener(self.queue)
        return self.listener if isinstance(self.listener, QueueListener) else None


def _watch(handler: logging.Handler) -> _Watcher:
    watcher: _Watcher | None = vars(handler).get("punctual_watcher")
    if watcher is None:
        with _lock:
            watcher = vars(handler).get("punctual_watcher") or _Watcher(handler)
            vars(handler)["punctual_watcher"] = watcher
    return watcher


_lock = threading.RLock()


def _search_listener(queue: object) -> QueueListener | None:
    """Search the heap, because only `dictConfig` of Python 3.12 and later links a handler to its listener."""
    classes = [QueueListener]
    for each in classes:
        classes.extend(each.__subclasses__())
    is_frozen = gc.get_freeze_count()
    gc.unfreeze()  # the search would skip objects that were frozen before a fork
    try:
        candidates = gc.get_referrers(*classes)
    finally:
        if is_frozen:
            gc.freeze()
    for candidate in candidates:
        if isinstance(candidate, QueueListener) and getattr(candidate, "queue", None) is queue:
            return candidate
    return None
