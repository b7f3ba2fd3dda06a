"""Follows the ordinary Celery calls that a run sends, as with `other.delay()`. These calls have no run.

A header names the calling run, and passes from a call to the calls that follow it. The run's output counts the calls.
The worker that executes a call reports its failure: see `app.runs.failed_calls`.
"""

import functools
import logging
import sys
import threading
from collections import Counter, deque
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from celery import Celery
from celery.backends.rpc import RPCBackend

from app import db, errors, redaction, secrets, shards
from app.messages import RunReference
from app.process.routine import Routine
from app.runs import failed_calls
from app.runs.failed_calls import Failures
from app.shards import sessions
from punctual.execution import results
from punctual.execution.output import clean
from punctual.text import wording
from workers.attempt import output

HEADER = "punctual_caller"

MAX_TEXT = 200
"""Characters of a name or an error in a summary."""

STORE_INTERVAL = 1.0
"""Seconds for which a worker collects failures, so that a failing fan-out needs one transaction in this time."""

NO_CHORDS = (
    "Punctual's workers cannot run a chord, or a group with a further step. To run a task after another one, give it"
    " the schedule `after`. To wait for several tasks, use the target upstream.wait (`--wait-for TASK`)."
)

log = logging.getLogger(__name__)

_lock = threading.Lock()
_unstored: dict[RunReference, failed_calls.Summary] = {}
"""The failures that the worker's main process has collected, by calling run."""
_recent_calls: deque[tuple[RunReference, str]] = deque(maxlen=100)
"""The callers and ids of the calls that failed last in this process. Celery reports a hard time limit twice."""


class _SentCalls(Counter[str]):
    """The calls of one attempt by name. Its text is the last line of the attempt's output."""

    def add(self, name: str) -> None:
        with _count_lock:
            self[name if name in self or len(self) < failed_calls.MAX_NAMES else failed_calls.OTHERS] += 1

    def __str__(self) -> str:
        with _count_lock:
            names = [_short(name) if number == 1 else f"{_short(name)} ({number:,})" for name, number in self.items()]
            return f"Sent {wording.count(self.total(), 'Celery call')}: {', '.join(names)}"


_count_lock = threading.RLock()
"""A target may send from several threads. Only processes that execute runs take it, so no fork inherits it locked."""


class _Router(NamedTuple):
    """Adds the header after the routing, because the `headers` of a call would replace those of its route."""

    router: Any
    caller: str

    def route(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        options = self.router.route(*args, **kwargs)
        return {**options, "headers": {**(options.get("headers") or {}), HEADER: self.caller}}


def install(app: Celery) -> None:
    """Follow the calls of all Celery apps in this process, because a project may define a further app.

    Celery's signals are not used, because they would swallow a timeout, and slow down runs that send no calls.
    """
    app.loader.override_backends = {"rpc": f"{__name__}:Backend"}
    send_task = Celery.send_task

    @functools.wraps(send_task)
    def send(self: Celery, name: str, *args: Any, **options: Any) -> Any:
        current = output.current()
        caller = (
            _encode(current.reference) if current else _header_of(getattr(app.current_worker_task, "request", None))
        )
        if caller:
            options["router"] = _Router(options.get("router") or self.amqp.router, caller)
        result = send_task(self, name, *args, **options)
        if current:
            following = [str(step["task"]) for step in reversed(options.get("chain") or ())]
            _sent_calls(current).add(" | ".join([name, *following]))
        return result

    Celery.send_task = send


def _sent_calls(current: output.Output) -> _SentCalls:
    with _count_lock:
        if not isinstance(current.last_line, _SentCalls):
            current.last_line = _SentCalls()
        return current.last_line


def _encode(run: RunReference) -> str:
    return f"{run.task} {run.run} {run.slot.isoformat()} {run.attempt}"


def _header_of(request: Any) -> Any:
    return (getattr(request, "headers", None) or {}).get(HEADER)


def _caller(request: Any) -> RunReference | None:
    with suppress(ValueError):  # there is no header, or it is not ours
        task, run, slot, attempt = str(_header_of(request)).split()
        return RunReference(task=UUID(task), run=UUID(run), slot=datetime.fromisoformat(slot), attempt=int(attempt))
    return None


def _short(text: str) -> str:
    """Return the start of a text as one line. Secrets are masked first, because a cut could leave half of one."""
    masked = redaction.mask_text(secrets.mask(clean(secrets.mask(text))))
    return " ".join(masked.split())[:MAX_TEXT]


class Backend(RPCBackend):  # type: ignore[misc]
    """Celery passes each final failure to its result backend, also a time limit, and for any base class of a task."""

    def ensure_chords_allowed(self) -> None:
        raise NotImplementedError(NO_CHORDS)

    def mark_as_failure(
        self, task_id: str, exc: BaseException, traceback: Any = None, request: Any = None, *args: Any, **options: Any
    ) -> None:
        caller = _caller(request)
        if (
            caller
            and (caller, task_id) not in _recent_calls
            and not _is_expected(self.app.tasks.get(request.task), exc)
        ):
            _recent_calls.append((caller, task_id))
            error = _short(f"{type(exc).__name__}: {results.to_text(exc, str)}")
            with suppress(errors.Unavailable):  # the main process has died
                _collect(caller, _short(str(request.task)), Failures(1, error))
        super().mark_as_failure(task_id, exc, traceback, request, *args, **options)


def accept_lists_as_throws(app: Celery) -> None:
    """Convert each list to a tuple. Otherwise Celery replaces every exception of that task with a TypeError."""
    for task in app.tasks.values():
        if isinstance(task.throws, list | set | frozenset):
            task.throws = tuple(task.throws)


def _is_expected(task: Any, exc: BaseException) -> bool:
    """Return whether the option `throws` of a task lists the exception."""
    throws = getattr(task, "throws", ())
    with suppress(TypeError):  # the option contains no classes
        # if pickle cannot restore an exception, Celery passes a substitute while it handles the original
        return isinstance(exc, throws) or isinstance(sys.exception(), throws)
    return False


@db.relayed
def _collect(caller: RunReference, name: str, failures: Failures) -> None:
    with _lock:
        failed_calls.add(_unstored.setdefault(caller, {}), name, failures)


class FailureWriter(Routine):
    """Stores the collected failures, also when the worker stops."""

    def __init__(self) -> None:
        super().__init__("failed calls", STORE_INTERVAL, store_failures, log)

    def run(self) -> None:
        super().run()
        self.turn()


def store_failures() -> None:
    """Store the collected failures. Keep those whose database is unavailable."""
    with _lock:
        collected = dict(_unstored)
        _unstored.clear()
    unavailable = set()
    for caller, summary in collected.items():
        shard = shards.of_task(caller.task)
        if shard in unavailable or not _try_to_store(shard, caller, summary):
            unavailable.add(shard)
            for name, failures in summary.items():
                _collect(caller, name, failures)


def _try_to_store(shard: int, caller: RunReference, summary: failed_calls.Summary) -> bool:
    """Return False if the failures must be stored later."""
    try:
        with sessions.transaction(shard) as session:
            failed_calls.store(session, caller, summary)
    except errors.Unavailable:
        return False
    except Exception:
        log.exception("cannot record the failed calls of run %s, dropping them", caller.run)
    return True
