"""The state of Celery's main process, which passes it to the helper process twice a second."""

import contextlib
import math
import time
from collections import OrderedDict
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from celery.worker import state

from punctual.celery.execution.executions import message_id
from punctual.celery.shared.reports import HEADER
from punctual.types import Json

INTERVAL = 0.5

BLOCKED_AFTER = 1.5
"""Seconds without a new state after which the main process counts as blocked, as by a task in the solo pool."""

MAX_REFERENCES = 10_000
"""The number of references to remember, besides those of held messages."""


class Key(NamedTuple):
    """Identifies a held message. Its id is not enough, because a late copy of an earlier attempt has the same."""

    message: str
    run: str
    attempt: int


def key_of(reference: Mapping[str, Any]) -> Key:
    return Key(message_id(reference), reference["run"], reference["attempt"])


def read(consumer: Any) -> Json:
    """Return the state of a worker, without its messages."""
    queues = dict(consumer.app.amqp.queues.consume_from)
    # the gevent pool of older Celery versions counts only busy greenlets, and `--autoscale` may leave no process
    size = max(consumer.pool.num_processes, consumer.pool.limit or 1)
    return {
        "at": time.monotonic(),
        "queues": list(queues),
        # a broadcast queue has another name in each worker, and the broker deletes it with that worker
        "lasting_queues": [name for name, queue in queues.items() if not queue.auto_delete],
        "has_room": len(state.reserved_requests) < size,
        "is_stopping": state.should_stop is not None or state.should_terminate is not None,  # exit codes, possibly 0
    }


def held_requests(buckets: Mapping[str, Any]) -> list[Any]:
    """Return the requests of runs that execute, or that wait for a process or in the `buckets` of `rate_limit`."""
    while True:
        with contextlib.suppress(RuntimeError):  # the threads of a pool may change the sets meanwhile
            # first, because they become reserved when they leave their bucket
            requests = {request for bucket in filter(None, buckets.values()) for request, _ in bucket.contents}
            # after a lost connection, Celery 5.4 lists executing tasks only as active
            requests |= {*state.reserved_requests, *state.active_requests}
            return [request for request in requests if isinstance(request.request_dict.get(HEADER), Mapping)]


class WorkerState:
    """The helper's copy. One thread changes it, and the others only read it."""

    def __init__(self, latest: Json | None = None, main_process: int = 0) -> None:
        self.latest = latest or {"at": -math.inf, "queues": [], "lasting_queues": []}
        self.main_process = main_process
        self.references: OrderedDict[Key, Json] = OrderedDict()
        """The references of the messages that the worker has received, oldest first."""
        self.held: set[Key] = set()
        """The messages that the worker holds. Reports add and remove some while the main process is blocked."""

    def remember(self, reference: Json) -> None:
        self.references[key_of(reference)] = reference
        self.references.move_to_end(key_of(reference))
        if len(self.references) > MAX_REFERENCES + len(self.held):
            oldest = next(key for key in self.references if key not in self.held)
            del self.references[oldest]

    def held_references(self) -> dict[str, Json]:
        """Return the latest attempt of each held message, by its id."""
        return {key.message: found for key in sorted(self.held.copy()) if (found := self.references.get(key))}

    def is_receiving(self) -> bool:
        """Return False if the worker may have fetched messages that it does not list.

        A stopping worker forgets its messages, but returns them only when it exits.
        """
        return time.monotonic() - self.latest["at"] < BLOCKED_AFTER and not self.latest["is_stopping"]

    def is_frozen(self) -> bool:
        """Return whether a signal or a debugger has stopped the main process. Only Linux shows that."""
        with contextlib.suppress(OSError):
            status = Path(f"/proc/{self.main_process}/stat").read_bytes().rpartition(b") ")[2]
            return status.startswith((b"T", b"t"))
        return False

    def queues_with_room(self) -> list[str]:
        """Return the queues of the worker, if it could start another task now."""
        return list(self.latest["queues"]) if self.is_receiving() and self.latest["has_room"] else []
