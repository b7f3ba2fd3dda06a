"""A thread of a worker's main process that records the reports of other apps, in the order of their arrival.

In the pool, each report would occupy a process while PostgreSQL is unavailable.
"""

import contextlib
import logging
import queue
import threading
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from celery import states
from celery.app.task import Context
from celery.exceptions import Ignore

from app import errors, messages
from app.broker.celery_app import celery_app
from punctual.celery.shared.reports import REPORT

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
        """Called on Celery's main thread. Raise LookupError, TypeError or ValueError for an invalid message."""
        args, kwargs, _ = message.decode()
        replies = {name: message.properties.get(name) for name in ("reply_to", "correlation_id")}
        request = Context(message.headers, args=list(args), kwargs=dict(kwargs), called_directly=False, **replies)
        if request.task == REPORT and not all(isinstance(each["kind"], str) for each in request.kwargs["reports"]):
            raise ValueError("not a list of reports")
        self.received.put(Received(request, acknowledge))

    def run(self) -> None:
        waiting: list[Received] = []
        while not self.stopping.wait(RETRY_INTERVAL if waiting else 0):
            with contextlib.suppress(queue.Empty):
                waiting.append(self.received.get(timeout=0 if waiting else RETRY_INTERVAL))
            waiting = self.record([*waiting, *(self.received.get() for _ in range(self.received.qsize()))])

    def record(self, received: Sequence[Received]) -> list[Received]:
        """Try each message once, and return the blocked messages. These hold up only their own sender."""
        drop_superseded([each.request for each in received if each.request.task == REPORT])
        waiting: list[Received] = []
        for group in _groups(received):
            sender = group[0].request.reply_to
            is_behind = bool(sender) and any(other.request.reply_to == sender for other in waiting)
            if not is_behind and _call([each.request for each in group]):
                for each in group:
                    each.acknowledge()
                continue
            for each in group:
                if each.request.kwargs.get("reports") == []:  # so that superseded heartbeats do not fill the prefetch
                    each.acknowledge()
                else:
                    waiting.append(each)
        return waiting


def _groups(received: Sequence[Received]) -> list[list[Received]]:
    """Combine the messages of each sender, so that a delay makes transactions larger and not more.

    A heartbeat ends its group, because it proves something only about the time at which it was sent.
    """
    groups: list[list[Received]] = []
    open_groups: dict[str, list[Received]] = {}
    for each in received:
        request = each.request
        group = open_groups.pop(request.reply_to, []) if request.task == REPORT else []
        if not group:
            groups.append(group)
        group.append(each)
        if request.task == REPORT and request.reply_to and all("run" in one for one in request.kwargs["reports"]):
            open_groups[request.reply_to] = group
    return groups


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


def _call(requests: Sequence[Context]) -> bool:
    """Record the messages of a group and answer them. Return False if PostgreSQL is unavailable for them."""
    last = requests[-1]
    task, result = celery_app.tasks[last.task], None
    task.push_request(**vars(last))
    try:
        result = task.try_once(last.args, _combine(requests) if len(requests) > 1 else last.kwargs)
    except errors.Unavailable:
        return False
    except Ignore:  # a worker of another shard has it now
        return True
    except Exception:
        if len(requests) > 1:
            return all(_call([request]) for request in requests)
        log.exception("dropping the message %s of %s, because it cannot be recorded", last.id, last.origin)
    finally:
        task.pop_request()
    for request in requests:
        if request.reply_to and not (task.ignore_result or request.ignore_result):
            _answer(request, result if request is last else None)
    return True


def _combine(requests: Sequence[Context]) -> dict[str, Any]:
    """Return the arguments of the last message, with the reports of all. Their ages count from its sending."""
    last, reports = requests[-1].kwargs, []
    for request in requests:
        times = last["sent_at"], request.kwargs["sent_at"]
        earlier = datetime.fromisoformat(times[0]) - datetime.fromisoformat(times[1]) if all(times) else timedelta(0)
        for report in request.kwargs["reports"]:
            reports.append(report | {"age": report.get("age", 0) + max(0.0, earlier.total_seconds())})  # noqa: PERF401
    return dict(last, reports=reports)


def _answer(request: Context, result: Any) -> None:
    try:
        celery_app.backend.store_result(request.id, result, states.SUCCESS, request=request)
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("cannot answer the message %s, so its app may repeat it: %r", request.id, exc)
