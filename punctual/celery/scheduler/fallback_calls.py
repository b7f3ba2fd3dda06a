"""Sends one call of the fallback, and keeps the app's record of it true."""

import logging
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from celery import signals

from punctual.celery.scheduler.inquiries import is_connection_error
from punctual.celery.scheduler.reading.readers import Found, LastRun, Reader
from punctual.celery.shared import beat_calls

log = logging.getLogger(__name__)


class Unsent(Exception):
    """The broker has not got a call."""


@dataclass
class _Publishing:
    has_begun: bool = False
    has_succeeded: bool = False


_publishing: ContextVar[_Publishing | None] = ContextVar("publishing", default=None)


class Calls:
    """Outlasts each period of sending."""

    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.sent: dict[str, LastRun] = {}
        """The calls that Punctual has not accepted yet, by key."""
        self.false_records: dict[str, tuple[Found, LastRun]] = {}
        """The unsent calls that the app may still have stored, with their entries as they were before, by key."""
        signals.before_task_publish.connect(_note_begin, weak=False, dispatch_uid="punctual.note_begin")
        signals.after_task_publish.connect(_note_success, weak=False, dispatch_uid="punctual.note_success")

    def send(self, stored: Found, entry: Any, run: LastRun) -> None:
        """Record and send a call. After any exception, it is still due."""
        try:
            # First, so that the next process finds the call if this one dies or freezes while it is sending.
            self.reader.write([run])
            self._publish(entry)
        except Exception:
            self.false_records[run.key] = stored, run
            self._correct_record(run.key)
            raise
        self.sent[run.key] = run

    def correct_records(self) -> None:
        """Repeat failed corrections. RedBeat's Redis may have been full, because it is the broker too."""
        for key in list(self.false_records):
            self._correct_record(key)

    def _correct_record(self, key: str) -> None:
        try:
            self.reader.undo(*self.false_records[key])
        except Exception as exc:  # noqa: BLE001 - the app's own code and database
            log.debug("cannot delete the record of an unsent call of %s, retrying: %s", key, type(exc).__name__)
            return
        del self.false_records[key]

    def _publish(self, entry: Any) -> None:
        """Raise Unsent, unless a message may have arrived, or the app has chosen to send none."""
        publishing = _Publishing()
        token = _publishing.set(publishing)
        try:
            error = self.reader.scheduler.send_in_fallback(entry)
        except Exception as exc:  # the app's own `apply_entry`, whose errors Celery does not log
            log.exception("the scheduler has failed at the entry %s", entry.name)
            error = exc
        finally:
            _publishing.reset(token)
        if publishing.has_succeeded:
            return
        if not publishing.has_begun and (error is None or beat_calls.is_lock(error)):
            return
        if publishing.has_begun and _may_have_arrived(error):
            log.error("the call of %s may be lost, because the connection broke. It is not repeated", entry.name)
            return
        raise Unsent("the call stays due")


def _may_have_arrived(error: BaseException | None) -> bool:
    causes = list(_causes(error))
    if any(isinstance(each, ConnectionRefusedError) for each in causes):
        return False
    return any(is_connection_error(each) for each in causes)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__context__


def _note_begin(**_: Any) -> None:
    if publishing := _publishing.get():
        publishing.has_begun = True


def _note_success(**_: Any) -> None:
    if publishing := _publishing.get():
        publishing.has_succeeded = True
