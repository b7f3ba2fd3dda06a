"""A thread of a worker's main process that records the reports of other apps, in the order of their arrival.

In the pool, each report would occupy a process while PostgreSQL is unavailable.
"""

import contextlib
import logging
import queue
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from celery import states
from celery.app.task import Context
from celery.exceptions import Ignore

from app import errors, messages
from app.broker.celery_app import celery_app
from punctual.celery.reports import REPORT

NAMES = (REPORT, messages.RECORD_SUCCESS, messages.RECORD_FAILURE)

RETRY_INTERVAL = 0.5

log = logging.getLogger(__name__)


class Received(NamedTuple):
    request: Context
    acknowledge: Callable[[], object]


class ReportInbox(threading.Thread):
    """The prefetch limits the messages that wait here."""

    def __init__(self) -> None:
        super().__init__(name="reports", daemon=True)
        self.stopping = threading.Event()
        self.received = queue.SimpleQueue[Received]()

    def put(self, message: Any, acknowledge: Callable[[], object]) -> None:
        """Called on Celery's main thread. Raise TypeError or ValueError for an invalid message."""
        args, kwargs, _ = message.decode()
        replies = {name: message.properties.get(name) for name in ("reply_to", "correlation_id")}
        request = Context(message.headers, args=list(args), kwargs=dict(kwargs), called_directly=False, **replies)
        self.received.put(Received(request, acknowledge))

    def run(self) -> None:
        waiting: list[Received] = []
        while not self.stopping.wait(RETRY_INTERVAL if waiting else 0):
            with contextlib.suppress(queue.Empty):
                waiting.append(self.received.get(timeout=0 if waiting else RETRY_INTERVAL))
            waiting = self.record([*waiting, *(self.received.get() for _ in range(self.received.qsize()))])

    def record(self, received: Sequence[Received]) -> list[Received]:
        """Try each message once, and return those that must wait. Only later ones of its sender wait behind one."""
        with contextlib.suppress(LookupError, TypeError, AttributeError):  # its own call reports an invalid message
            drop_superseded([each.request for each in received if each.request.task == REPORT])
        waiting: list[Received] = []
        for each in received:
            request = each.request
            is_behind = bool(request.reply_to) and any(other.request.reply_to == request.reply_to for other in waiting)
            if request.kwargs.get("reports") == [] or (not is_behind and _call(request)):
                each.acknowledge()
            else:
                waiting.append(each)
        return waiting


def drop_superseded(requests: Sequence[Context]) -> None:
    """Remove the heartbeats and announcements that a later one of the same worker replaces."""
    seen = set()
    for request in reversed(requests):
        kept = []
        for report in request.kwargs["reports"]:
            # workers may share a name, but not a queue for replies; no heartbeat repeats `dropped` or `markers`
            key = request.reply_to, report["kind"]
            if key not in seen or report.get("dropped") or report.get("markers"):
                kept.append(report)
            if request.reply_to and report["kind"] in {"held", "targets"}:
                seen.add(key)
        request.kwargs["reports"] = kept


def _call(request: Context) -> bool:
    """Record a message and answer it. Return False if PostgreSQL is unavailable for it."""
    task, result = celery_app.tasks[request.task], None
    task.push_request(**vars(request))
    try:
        result = task.try_once(request.args, request.kwargs)
    except errors.Unavailable:
        return False
    except Ignore:  # a worker of another shard has it now
        return True
    except Exception:
        log.exception("dropping the message %s of %s, because it cannot be recorded", request.id, request.origin)
    finally:
        task.pop_request()
    try:
        if request.reply_to and not (task.ignore_result or request.ignore_result):
            celery_app.backend.store_result(request.id, result, states.SUCCESS, request=request)
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("cannot answer the message %s, so its app may repeat it: %r", request.id, exc)
    return True
