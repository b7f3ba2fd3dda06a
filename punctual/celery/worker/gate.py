"""Claims each message of a run in the process that would execute it, and drops the message if Punctual refuses.

The gate surrounds Celery's tracer. A signal cannot prevent an execution, and `before_start` is too late: Celery has
then replaced the result of the other copy by STARTED.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import Celery, states
from celery.app.task import Context
from celery.app.trace import TraceInfo
from celery.exceptions import Ignore, SoftTimeLimitExceeded
from kombu.utils import json

from punctual.celery.shared import claims
from punctual.celery.shared.claims import Answer
from punctual.celery.shared.reports import HEADER, IS_DEFERRED, OUTPUT_HEADER
from punctual.celery.worker.beside.claimer import ANSWER_TIMEOUT, Claimant
from punctual.types import Json

Tracer = Callable[..., Any]

log = logging.getLogger(__name__)


def install(app: Celery, claimer: Claimant) -> None:
    """Put the gate before all tasks of a starting worker."""
    for task in app.tasks.values():
        type(task).__trace__ = _GatedTracer(claimer)


class _GatedTracer:
    """The attribute `__trace__` of a task. Celery sets it in each new process, and after each new connection."""

    def __init__(self, claimer: Claimant) -> None:
        self.claimer = claimer

    def __set__(self, task: Any, tracer: Tracer | None) -> None:
        vars(task)["__trace__"] = tracer

    def __get__(self, task: Any, _owner: type | None = None) -> Tracer | None:
        tracer = None if task is None else vars(task).get("__trace__")
        return partial(self._trace, task, tracer) if tracer else None

    def _trace(self, task: Any, tracer: Tracer, uuid: str, args: Any, kwargs: Any, request: Any = None) -> Any:
        if not request or not isinstance(request.get(HEADER), Mapping):
            return tracer(uuid, args, kwargs, request)
        # a copy, because heartbeats read the original in the pools without processes
        request = {**request, "args": args, "kwargs": kwargs}
        claim = None
        try:
            claim = _make_claim(task, request)
            may_start = _claim(self.claimer, task, request, claim)
        except SoftTimeLimitExceeded:
            # The limit comes only once, so the task must not start. Punctual cannot send a retry again, so that fails.
            if claim is None or claim["continues"]:
                raise
            log.warning("dropping message %s: its time limit has passed during its claim", uuid)
            self.claimer.notify(claim | {"kind": "returned"})
            may_start = False
        except Exception:
            log.exception("cannot claim message %s, executing it only if it is no copy", uuid)
            may_start = not request[HEADER].get("is_copy")
        return tracer(uuid, request["args"], request["kwargs"], request) if may_start else _ignored()


def _make_claim(task: Any, request: Json) -> Json:
    """Return a claim. It includes those properties of the message that an answer cannot change."""
    reference = request[HEADER]
    position = reference.get(claims.STEP), request.get("replaced_task_nesting"), request.get("retries")
    return {
        "id": str(claims.make_id(*(int(number or 0) for number in position))),
        "run": reference,
        "continues": OUTPUT_HEADER in request,
        "target": task.name,
        "queue": (request.get("delivery_info") or {}).get("routing_key"),
        "timelimit": [limit for limit in request.get("timelimit") or () if limit],
        "may_repeat": bool(reference.get(IS_DEFERRED) and task.acks_late),
    }


def _claim(claimer: Claimant, task: Any, request: Json, claim: Json) -> bool:
    """Return whether a message may execute. If so, add the claim and the present arguments to its request."""
    reference = request[HEADER]
    reply = claimer.ask(claim | {"kind": "claim"}, _timeout(task, request)) or {}
    answer = reply.get("answer")
    if answer == Answer.GRANTED or (answer is None and not _is_copy(task, request)):
        if answer is None:
            claimer.notify(claim | {"kind": "started"})
        request[HEADER] = {**reference, claims.CLAIM: claim["id"], "is_granted": answer is not None}
        if "changes" in reply:
            changes = json.loads(reply["changes"])  # Celery's decoder restores the types of a deferred call
            request.update(changes["request"])
            request[HEADER].update(changes["reference"])
        return True
    log.info("dropping a message of run %s: %s", reference["run"], answer or "it is a copy, and Punctual is silent")
    if answer in {None, Answer.OUTDATED}:
        claimer.notify(claim | {"kind": "returned", "is_outdated": answer == Answer.OUTDATED})
    elif answer == Answer.CANCELLED:
        _mark_revoked(task, request)
    return False


def _is_copy(task: Any, request: Json) -> bool:
    """Return whether another message may have executed in place of this one, and Punctual can send it again."""
    reference = request[HEADER]
    if OUTPUT_HEADER in request:  # a retry
        return False
    is_redelivered = (request.get("delivery_info") or {}).get("redelivered")
    return bool(reference.get("is_copy") or (is_redelivered and task.acks_late))


def _timeout(task: Any, request: Json) -> float:
    """Return how long to wait for the answer. Celery's time limits are already running, so leave half of them."""
    limits = [*(request.get("timelimit") or ()), task.soft_time_limit, task.time_limit]
    return float(min([ANSWER_TIMEOUT, *(limit / 2 for limit in limits if limit)]))


def _mark_revoked(task: Any, request: Json) -> None:
    """Store the result that Celery stores for a revoked call, so that `result.get()` ends."""
    store_result = not task.ignore_result or task.store_errors_even_if_ignored
    try:
        task.backend.mark_as_revoked(request["id"], "cancelled", request=Context(request), store_result=store_result)
    except Exception as exc:  # noqa: BLE001 - each backend raises other errors
        log.warning("cannot store that call %s is cancelled: %r", request["id"], exc)


def _ignored() -> tuple[Any, TraceInfo, None, None]:
    """Return the tracer's result for a task that raises `Ignore`. Celery acknowledges it, and stores nothing."""
    try:
        raise Ignore  # noqa: TRY301 - ExceptionInfo needs a traceback
    except Ignore as exc:
        return ExceptionInfo(internal=True), TraceInfo(states.IGNORED, exc), None, None
