"""The content of reports: errors, results and delays as JSON."""

import json
import os
import traceback
from datetime import UTC, datetime
from functools import cache
from typing import Any

from punctual.exceptions import MAX_DELAY, unwrap
from punctual.execution import results
from punctual.text import text_files
from punctual.text.masks import MASK
from punctual.types import Json

HEADER = "punctual"
"""The message header with the reference of a run. Messages without it are not reported."""

OUTPUT_HEADER = "punctual_output"
"""The message header with the last lines that a run printed before `self.retry` or `self.replace`."""

MARKER_HEADER = "punctual_marker"
"""The header of a message with which Punctual tests how far a queue has been read: its time of sending, by queue."""

REVOKED_HEADER = "punctual_revoked"
"""The header of a deferred call that was revoked, see `punctual.celery.worker.revocations`."""

IS_DEFERRED = "is_deferred"
"""The field of a run reference that is set if the run is a deferred call."""

HIDDEN = "hidden"
"""The field of a run reference that names the hidden arguments of a deferred call, because a retry drops `argsrepr`."""

REPORT = "punctual.report"
"""The Celery task that receives reports, on the queue and exchange `punctual`."""

MAX_TEXT = 32 * 1024
"""Bytes of a traceback, because a report must fit into one datagram."""

MIN_KEY_LENGTH = 32
"""A shorter text is no key, and may be an ordinary word."""


def without_key(text: str) -> str:
    """Mask this app's PUNCTUAL_KEY, because Punctual's workers know only their own secrets."""
    key = os.environ.get("PUNCTUAL_KEY", "").strip() or _read_key(os.environ.get("PUNCTUAL_KEY_FILE"))
    return text.replace(key, MASK) if len(key) >= MIN_KEY_LENGTH else text


@cache
def _read_key(path: str | None) -> str:
    try:
        return text_files.read(path).strip() if path else ""
    except text_files.Unreadable:  # the client reports it
        return ""


def error(exc: Any) -> Json:
    """Return an error with its traceback, without the frames of Celery before the task's own."""
    frames = getattr(exc, "__traceback__", None)
    while frames and frames.tb_next and f"{os.sep}celery{os.sep}" in frames.tb_frame.f_code.co_filename:
        frames = frames.tb_next
    text = without_key("".join(traceback.format_exception(type(exc), exc, frames)))
    exc = unwrap(exc)
    message = without_key(results.to_text(exc, str)).encode(errors="replace")[: MAX_TEXT // 8]
    return {
        "type": type(exc).__name__,
        "message": message.decode(errors="ignore"),
        "traceback": text.encode(errors="replace")[-MAX_TEXT:].decode(errors="ignore"),
    }


def stored_error(value: Any) -> Json:
    """Return the error for the result of the state FAILURE: an exception, Celery's dict for one, or anything else."""
    if isinstance(value, BaseException):
        return error(value)
    kind = "TaskFailed"
    if isinstance(value, dict) and "exc_type" in value:
        kind, value = results.to_text(value["exc_type"], str), value.get("exc_message")
    if isinstance(value, list | tuple) and len(value) == 1:  # the arguments of an exception
        [value] = value
    message = "The task stored the state FAILURE." if value is None else results.to_text(value, str)
    return {"type": kind[:200], "message": without_key(message)[: MAX_TEXT // 8], "traceback": None}


def result(value: Any) -> Any:
    """Return a result as JSON values, or a note with its start if it is long."""
    return json.loads(results.truncate(results.encode(value)))


def seconds_until(when: Any) -> float:
    """Return the delay of a retry, which Celery has as seconds or as a time."""
    seconds = (when.astimezone(UTC) - datetime.now(UTC)).total_seconds() if isinstance(when, datetime) else when or 0
    return min(max(float(seconds), 0.0), MAX_DELAY)
