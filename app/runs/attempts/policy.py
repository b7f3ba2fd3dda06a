"""Decides whether another attempt follows one that has ended without a result. Reads and writes no database."""

import math
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from app.enums import Reason, RunState, TaskState
from app.messages import RunReference
from app.runs import backoff

LOST_ERROR = {"type": "WorkerLost", "message": "The worker stopped responding during this run.", "traceback": None}

REQUEUED = "requeued"
"""Outcome of an attempt that was requeued. It does not count toward `max_attempts`."""

DEFAULT_MAX_LOST = 2
"""Lost attempts that do not count toward `max_attempts`, unless the task or its target chooses otherwise."""

MAX_ASKED_ATTEMPTS = 100
"""Attempts after which a run fails even if the receiver asks for another pause, or the function for a retry."""


@dataclass(frozen=True, kw_only=True)
class Failure:
    """An attempt that ended without a result."""

    reference: RunReference
    reason: Reason
    error: dict[str, Any]
    retry_after: float | None = None
    """Seconds until the next attempt, instead of the back-off. Infinity means that the run is not retried."""
    started_at: datetime | None = None
    """The start by PostgreSQL's clock, if it may not be recorded yet."""
    worker: str | None = None
    """If set, the failure counts only while this worker has the attempt. A failover of PostgreSQL may lose a claim."""
    is_own_fault: bool = False
    """Whether the target itself is known to have caused the loss, so that the attempt counts."""
    is_requeued: bool = False
    """Whether Punctual itself ended the attempt, for example because its worker stops."""
    is_unstarted: bool = False
    """Whether the target is known not to have started, although the claim has recorded a start."""
    asks_for_retry: bool = False
    """Whether the function raised Celery's `Retry`, and has retries left."""


class Facts(NamedTuple):
    """The run, task and past attempts of a failure."""

    id: UUID
    state: str
    worker: str | None
    cancel_reason: str | None
    limit: str | None
    has_begun: bool
    """False for a run that was only claimed, or only sent to a worker of Punctual."""
    task_state: str
    task_name: str
    target: str
    max_attempts: int
    celery_retries: bool
    max_lost: int
    backoff: timedelta
    backoff_max: timedelta
    backoff_jitter: bool
    pause_after_failures: int | None
    past_uncounted: int
    """Past attempts that were requeued, met a busy receiver, or were lost before they began."""
    past_lost: int
    """Past attempts that were lost after they began."""


class Decision(NamedTuple):
    """The next state of a run, why, and the delay until its next attempt. A requeued run has no reason."""

    state: RunState
    reason: Reason | None
    delay: timedelta = timedelta(0)


def decide(failure: Failure, facts: Facts, random_factor: float) -> Decision:
    """Decide whether a run is retried. `random_factor` in [0, 1) is for the jitter of the back-off."""
    if facts.cancel_reason is not None:
        return Decision(RunState.CANCELLED, Reason(facts.cancel_reason))
    has_begun = not failure.is_unstarted and (facts.has_begun or failure.started_at is not None)
    # with `max_lost` 0, a task must not be repeated for free, not even after a deployment
    if failure.is_requeued and (facts.max_lost or not has_begun):
        return Decision(RunState.RETRYING, None, _delay(failure, facts, random_factor))
    counted = failure.reference.attempt - facts.past_uncounted - min(facts.past_lost, facts.max_lost)
    is_crash = failure.reason == Reason.LOST and not failure.is_own_fault
    is_free_loss = is_crash and (facts.past_lost < facts.max_lost or not has_begun)
    is_asked = failure.reason == Reason.BUSY or (failure.asks_for_retry and facts.celery_retries)
    is_granted = is_asked and failure.reference.attempt < MAX_ASKED_ATTEMPTS
    if not (counted < facts.max_attempts or is_free_loss or is_granted) or failure.retry_after == math.inf:
        return Decision(RunState.FAILED, failure.reason)
    if facts.task_state == TaskState.DELETED:
        return Decision(RunState.CANCELLED, Reason.TASK_DELETED)
    return Decision(RunState.RETRYING, failure.reason, _delay(failure, facts, random_factor))


def _delay(failure: Failure, facts: Facts, random_factor: float) -> timedelta:
    if failure.retry_after is not None or failure.reason == Reason.LOST:
        return timedelta(seconds=failure.retry_after or 0)
    return backoff.delay(
        failure.reference.attempt,
        backoff=facts.backoff,
        backoff_max=facts.backoff_max,
        jitter=facts.backoff_jitter,
        random_factor=random_factor,
    )
