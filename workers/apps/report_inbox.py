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
from celery.exceptions import Ignore, Reject

from app import messages
from app.broker.celery_app import celery_app
from punctual.celery.reports import REPORT

NAMES = (REPORT, messages.RECORD_SUCCESS, messages.RECORD_FAILURE)

POLL_INTERVAL = 0.5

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
        while not self.stopping.is_set():
            with contextlib.suppress(queue.Empty):
                first = self.received.get(timeout=POLL_INTERVAL)
                self.record([first, *(self.received.get() for _ in range(self.received.qsize()))])

    def record(self, received: Sequence[Received]) -> None:
        with contextlib.suppress(LookupError, TypeError, AttributeError):  # its own call reports an invalid message
            drop_superseded([each.request for each in received if each.request.task == REPORT])
        for request, acknowledge in received:
            try:
                if request.kwargs.get("reports") != []:
                    _call(request)
            except Exception as exc:  # noqa: BLE001 - each transport raises other errors
                log.warning("cannot answer the report %s: %r", request.id, exc)
            acknowledge()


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


def _call(request: Context) -> None:
    task = celery_app.tasks[request.task]
    task.push_request(**vars(request))
    try:
        result = task(*request.args, **request.kwargs)
    except Ignore:  # a worker of another shard has it now
        return
    except Reject:  # PostgreSQL has been unavailable for a day
        _call(request)
        return
    finally:
        task.pop_request()
    if request.reply_to and not (task.ignore_result or request.ignore_result):
        celery_app.backend.store_result(request.id, result, states.SUCCESS, request=request)
