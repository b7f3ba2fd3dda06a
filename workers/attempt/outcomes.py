"""The end of a target's call, and how it is stored in PostgreSQL."""

import json
import logging
import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import uuid4

from celery.exceptions import Retry, SoftTimeLimitExceeded

from app import redaction, secrets
from app.enums import Reason, RunState
from app.messages import Message, RunKey, RunReference
from app.runs import attempts
from app.runs.attempts import Failure, failures
from app.telemetry import metrics
from punctual import exceptions
from punctual.celery.shared import reports
from punctual.execution import output as output_text
from punctual.execution import results
from workers import programs
from workers.attempt import output, tracebacks
from workers.cancellation import Cancelled, Stop
from workers.programs import NoRoom

MAX_TRACEBACK = 16 * 1024
MAX_MESSAGE = 4 * 1024

TIMEOUT_MESSAGE = "It did not end within its timeout."
CANCELLED_MESSAGE = "It was cancelled while it ran."

NO_ROOM_DELAY = 1.0
"""Seconds until the next attempt, if the system had no process or descriptor for this one."""

log = logging.getLogger(__name__)


class ProcessLost(Exception):
    """A process that supervises the run has died. The attempt is lost, and its target has not failed."""


class Postponed(exceptions.RetryLater):
    """A wait continues in another attempt, because its timeout counts from a later time. It has not failed."""


class Outcome(NamedTuple):
    """The end of a target's call: a result as JSON, or an error."""

    result: str | None = None
    reason: Reason | None = None
    """Why the attempt failed, or None if it succeeded."""
    error: dict[str, Any] | None = None
    retry_after: float | None = None
    """Seconds until the next attempt, if the exception sets them: see `punctual.exceptions.after`."""
    asks_for_retry: bool = False
    is_skip: bool = False
    is_requeued: bool = False
    """Whether the attempt ends through no fault of its task."""

    @property
    def has_timed_out(self) -> bool:
        """Whether the attempt has reached its timeout, or an HTTP call its own."""
        return self.reason == Reason.TIMEOUT or (self.error is not None and self.error["type"] == TimeoutError.__name__)

    @property
    def had_no_room(self) -> bool:
        """Whether the target could not start: see NoRoom."""
        return self.reason == Reason.LOST and self.error is not None and self.error["type"] == NoRoom.__name__


INTERRUPTED = Outcome(reason=Reason.LOST, error=failures.REQUEUED_ERROR, retry_after=programs.GRACE, is_requeued=True)
"""The outcome of an attempt whose program was ended by the worker's stop signal."""

HANDED_OVER = INTERRUPTED._replace(retry_after=0.0)
"""The outcome of an attempt that only waits, and leaves that to another worker."""


class EndedAttempt(NamedTuple):
    """An attempt that has ended, with its start and end by PostgreSQL's clock."""

    message: Message
    started_at: datetime
    finished_at: datetime
    outcome: Outcome


def success(result: Any) -> Outcome:
    """Return the outcome of a target that returned a result."""
    return Outcome(result=None if result is None else encode_result(result))


def failed(raised: BaseException, stop: Stop = None) -> Outcome:
    """Return the outcome of a target that raised an exception. After a stop, the stop is the reason."""
    exc = exceptions.unwrap(raised)
    if isinstance(exc, exceptions.Skip):  # `run_context.enter` raises the error of a stop instead
        return success(results.to_text(exc, str))._replace(is_skip=True)
    if isinstance(exc, Postponed) and not stop:
        return Outcome(reason=Reason.LOST, retry_after=exc.after, is_requeued=True)
    after, message, reason = exceptions.after(exc), None, Reason.ERROR
    asks_for_retry = vars(exc).get("punctual_repeats", False)
    if isinstance(exc, Retry):  # from `self.retry` or `autoretry_for`, with the cause in one of these attributes
        retry: Any = exc
        raised = exc = retry.__context__ or retry.exc or retry
        is_permanent = isinstance(exceptions.unwrap(exc), exceptions.PermanentFailure)
        after = math.inf if is_permanent else reports.seconds_until(retry.when)
    kind = stop or type(exc)
    if issubclass(kind, Cancelled):
        message = CANCELLED_MESSAGE
    elif issubclass(kind, SoftTimeLimitExceeded):
        message, reason = " ".join([TIMEOUT_MESSAGE, *getattr(exc.__cause__, "__notes__", ())]), Reason.TIMEOUT
    elif isinstance(exc, exceptions.ReceiverBusy):
        reason = Reason.BUSY
    elif isinstance(exc, ProcessLost):
        reason = Reason.LOST
    elif isinstance(exc, NoRoom):
        reason, after = Reason.LOST, NO_ROOM_DELAY
    return Outcome(reason=reason, error=describe(raised, message), retry_after=after, asks_for_retry=asks_for_retry)


def record(ended: Sequence[EndedAttempt], worker: str) -> None:
    """Record attempts that have ended. Repeating this does no harm."""
    output.save()
    states = attempts.finish([_ending(each, worker) for each in ended])
    _log_failures(ended, states)
    lateness = defaultdict(list)
    durations = defaultdict(list)
    for message, started_at, finished_at, _ in ended:
        if len(states) < len(ended) and message.reference not in states:
            log.warning(
                "ignoring the result of run %s: attempt %d has ended or was superseded",
                message.id,
                message.reference.attempt,
            )
            continue
        durations[message.target].append((finished_at - started_at).total_seconds())
        if message.reference.counts_for_lateness:
            due_at = message.reference.due_at or message.reference.slot
            lateness[message.queue].append(max(0.0, (started_at - due_at).total_seconds()))
    for target, seconds in durations.items():
        metrics.add_measurements(metrics.DURATION.labels(target), seconds)
    for queue, seconds in lateness.items():
        metrics.add_measurements(metrics.LATENESS.labels(queue), seconds)


def _ending(ended: EndedAttempt, worker: str) -> attempts.Success | Failure:
    message, started_at, finished_at, outcome = ended
    if outcome.reason is None:
        return attempts.Success(message.reference, started_at, finished_at, outcome.result, outcome.is_skip)
    return Failure(
        reference=message.reference,
        reason=outcome.reason,
        error=outcome.error or failures.REQUEUED_ERROR,
        retry_after=outcome.retry_after,
        asks_for_retry=outcome.asks_for_retry,
        started_at=started_at,
        worker=worker,
        is_requeued=outcome.had_no_room or outcome.is_requeued,
        is_unstarted=outcome.had_no_room,
    )


def _log_failures(ended: Sequence[EndedAttempt], states: Mapping[RunReference, RunState]) -> None:
    """Log failed attempts. Those that failed together in the same way share a line."""
    groups = defaultdict(list)
    for message, _, _, outcome in ended:
        if outcome.error and (state := states.get(message.reference)):
            groups[state, message.reference.attempt, outcome.error["type"]].append((message.reference, outcome.error))
    for failure, runs in groups.items():
        ids = [str(reference.run) for reference, _ in runs]
        subject = f"run {ids[0]} is" if len(ids) == 1 else f"runs {', '.join(ids)} are"
        first, error = runs[0]
        tasks = json.dumps(first.task_name, ensure_ascii=False)
        if others := len({reference.task for reference, _ in runs}) - 1:
            tasks += f" and {others} more"
        text = redaction.brief(output_text.clean(error["message"] or ""))
        log.warning("%s %s: attempt %d: %s in task %s: %s", subject, *failure, tasks, text)


def reject(keys: Sequence[RunKey], worker: str, exc: BaseException) -> None:
    """Fail runs that this worker cannot execute, unless another worker has claimed them."""
    error = {"type": type(exc).__name__, "message": secrets.mask(str(exc)), "traceback": None}
    claimed = attempts.claim(keys, worker, uuid4()).runs.values()
    attempts.finish([Failure(reference=each.reference, reason=Reason.REJECTED, error=error) for each in claimed])


def describe(raised: BaseException, message: str | None = None) -> dict[str, Any]:
    """Return an error as it is stored. Errors of built-in targets may add `punctual_details`."""
    exc = exceptions.unwrap(raised)
    details = vars(exc).get("punctual_details", {})
    text = message or results.to_text(exc, str)
    return clean_error({"type": type(exc).__name__, "message": text, "traceback": tracebacks.text(raised), **details})


def clean_error(error: dict[str, Any]) -> dict[str, Any]:
    """Return an error truncated, and without secrets and characters that PostgreSQL rejects.

    HTTP libraries write the whole URL into their errors, and everybody who may read runs can see these.
    """
    error = {_storable(name): value for name, value in error.items()}
    for name, value in error.items():
        # the response of an HTTP call counts as a result
        error[name] = _storable(secrets.mask(value)) if isinstance(value, str) else clean_value(value)
    message, trace = (redaction.mask_text(error[name] or "") for name in ("message", "traceback"))
    return error | {"message": message[:MAX_MESSAGE], "traceback": trace[-MAX_TRACEBACK:] or None}


def encode_result(result: Any) -> str:
    """Return a result as it is stored. Secrets are removed first, because a cut could leave half of one."""
    return results.truncate(_clean_json(results.encode(result)))


def _clean(text: str) -> str:
    return _storable(secrets.mask_result(text))


def _storable(text: str) -> str:
    return text.replace("\0", "\N{SYMBOL FOR NULL}").encode(errors="replace").decode()


def _clean_json(text: str) -> str:
    """Remove secrets from JSON, and escaped zero bytes and lone surrogates, which PostgreSQL cannot store."""
    if "\\u0000" not in text and "\\ud" not in text and secrets.mask_result(text) == text:
        return text
    return json.dumps(clean_value(json.loads(text)))


def clean_value(value: Any) -> Any:
    """Return JSON values without secrets and characters that PostgreSQL rejects."""
    if isinstance(value, str):
        return _clean(value)
    if isinstance(value, list):
        return [clean_value(item) for item in value]
    if isinstance(value, dict):
        return {_clean(key): clean_value(item) for key, item in value.items()}
    return value
