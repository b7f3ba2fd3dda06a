"""The messages that pool processes execute, as their worker's main process sees them."""

import logging
from collections.abc import Iterable
from datetime import datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

from celery.exceptions import WorkerLostError
from celery.worker import state

from app import clock, errors, messages
from app.broker import notices
from app.enums import Reason
from app.messages import RunReference
from app.runs import attempts
from app.telemetry import outages
from workers.attempt import lost_processes, outcomes, output, output_memory, write_queue
from workers.attempt.outcomes import EndedAttempt, Outcome
from workers.celery_internals import pool_exits, pool_internals
from workers.celery_internals.requests import RunRequest
from workers.pool import batch_progress, durations, execution, recycling
from workers.pool.batch_progress import Progress
from workers.pool.execution import MessageResult
from workers.pool.intake import intake
from workers.pool.jobs import Job
from workers.programs import tracking

REQUEUE_DELAY = 0.2
"""The worker waits this many seconds longer than START_TIMEOUT before it requeues runs that its child has not
started."""

log = logging.getLogger(__name__)

_requeue_outage = outages.Outage(log)


class PoolRequest(RunRequest):
    """A message that a pool process executes. The main process watches it, and settles its runs if the process dies."""

    job: Job
    """The runs of the message that this worker has claimed. Set before the message gets a process."""

    is_settled = False
    """Whether the runs behind a hanging run are requeued."""

    def __init__(self, message: Any, **options: Any) -> None:
        """Raise an exception for an invalid message."""
        super().__init__(message, **options)
        queue = self.delivery_info["routing_key"].removesuffix(messages.ASYNC_SUFFIX)
        self.keys = notices.read(self.request_dict, queue, self.args, self.kwargs)
        self.runs = len(self.keys)
        if self.runs == 1:
            self.retries = self.keys[0].attempt - 1

    def run_ids(self) -> list[UUID]:
        return [key.run for key in self.keys]

    def drop(self) -> None:
        """Forget a message whose runs are pulled, or belong to another worker."""
        self.acknowledge()
        state.task_ready(self)

    def running_for(self) -> float | None:
        """Return the seconds for which the process has been in its current call of the target, if it is in one."""
        progress = self._read()
        if progress is None or progress.started_position < 0 or progress.has_ended:
            return None
        return (self.job.claim.now() - progress.started_at).total_seconds()

    def execute_using_pool(self, pool: Any, **_: Any) -> Any:
        """Celery's step for a request that has a free process."""
        self.pool = pool
        waits = timedelta(0) if self.job.is_single else messages.START_TIMEOUT
        result = pool.apply_async(
            execution.execute,
            args=(self.job, self.hostname),
            accept_callback=self.on_accepted,
            timeout_callback=self.on_timeout,
            callback=self.on_success,
            error_callback=self.on_failure,
            timeout=(waits + self.job.batch.timeout + messages.HARD_LIMIT_GRACE).total_seconds(),
            correlation_id=self.id,
        )
        pool_internals.attach_job(self, result)
        return result

    def on_success(self, report: MessageResult, **_: Any) -> None:
        if report.is_spent:  # now, because Celery sends it the next message in the next turn of its event loop
            recycling.log_change(self.name, report.change)
            pool_internals.replace(self.pool, self.worker_pid)
        self.ended(report.error, report.seconds)
        if report.runs:
            durations.add(self.name, report.runs, report.seconds, report.processor_seconds)

    def on_timeout(self, soft: bool, timeout: float) -> None:  # noqa: FBT001 - Celery's own
        if not soft:  # otherwise, from `celery worker --soft-time-limit`, the target may continue
            tracking.kill_process(self.worker_pid, current_runs([self]))
            message = f"{outcomes.TIMEOUT_MESSAGE} Its process was killed after {timeout:g} s."
            self._record(Reason.TIMEOUT, {"type": "TimeLimitExceeded", "message": message, "traceback": None})
        super().on_timeout(soft, timeout)  # last, because it calls the target's hooks, which may fail

    def on_failure(self, exc_info: Any, send_failed_event: bool = True, return_ok: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002
        error = getattr(exc_info.exception, "exc", exc_info.exception)
        if isinstance(error, WorkerLostError):
            if self.worker_pid:
                tracking.kill_programs(self.worker_pid, current_runs([self]))
            self._record(Reason.LOST, lost_processes.error(pool_exits.exit_code(error)))
        # Celery sends no event for a dead process, because it expects the message to return
        super().on_failure(exc_info, send_failed_event=False, return_ok=return_ok)
        self.ended(type(error).__name__, 0.0)

    def current(self) -> tuple[RunReference, datetime] | None:
        """Return the run whose target the process executes, and its start by PostgreSQL's clock."""
        progress = self._read()
        if progress is None or progress.started_position < 0:
            return None
        return self.job.batch.messages[progress.started_position].reference, progress.started_at

    @property
    def has_unstarted_runs(self) -> bool:
        progress = self._read()
        return progress is None or not (self.is_settled or progress.started_position == len(self.job.references) - 1)

    def requeue_behind_slow_run(self) -> None:
        """If the current run hangs, requeue the runs after it."""
        now = clock.monotonic()
        progress = None if self.is_settled or self.job.is_single else self._read()
        if progress and progress.started_position >= 0 and now > progress.start_by + REQUEUE_DELAY:
            seconds = self.running_for()
            # the child itself handles the next run
            self._record_and_requeue(progress, progress.next + 1, may_be_slow=True)
            self.is_settled = True
            if seconds:
                durations.add(self.name, 1, seconds)  # so that this target is not batched again

    def _read(self) -> Progress | None:
        return batch_progress.read(self.job.id, self.worker_pid or 0)

    def _record(self, reason: Reason, error: dict[str, Any]) -> None:
        """Fail the run that the process was executing when it died, and only that one."""
        progress = self._read()
        if progress is not None:
            if current := self.current():
                write_queue.put(partial(output.store, list(output_memory.read_killed(current[0]))))
            write_queue.put(lambda: self._end(progress, Outcome(reason=reason, error=error)))

    def _end(self, progress: Progress, outcome: Outcome) -> None:
        self._record_and_requeue(progress, progress.started_position + 1)
        if progress.started_position >= 0 and not progress.has_ended:
            message = self.job.batch.messages[progress.started_position]
            outcomes.record([EndedAttempt(message, progress.started_at, progress.started_at, outcome)], self.hostname)

    def _record_and_requeue(self, progress: Progress, first: int, *, may_be_slow: bool = False) -> None:
        """Record finished runs and requeue those from position `first` on. Repeating it does no harm."""
        ended = [EndedAttempt(self.job.batch.messages[run.position], *run[1:]) for run in progress.ended_runs]
        outcomes.record(ended, self.hostname)
        if remaining := self.job.references[first:]:
            count = attempts.requeue_unstarted(self.job.claim_id, remaining, may_be_slow=may_be_slow)
            log.warning("message %s: requeued %d runs behind a slow or dead one", self.id, count)


def requeue_behind_slow_runs() -> None:
    """Watch the messages that pool processes execute. An error in one of them must not affect the others."""
    for request in active():
        try:
            request.requeue_behind_slow_run()
        except errors.Unavailable:
            raise
        except Exception:  # noqa: BLE001 - the next call may succeed
            _requeue_outage.begin("cannot requeue the other runs of message %s; retrying", request.id, exc_info=True)


def in_processes() -> list[Any]:
    """Return the messages that pool processes execute: those with runs, and ordinary Celery calls."""
    return [request for request in intake.busy() if request.worker_pid]


def active() -> list[PoolRequest]:
    """Return the messages with runs that pool processes execute."""
    return [request for request in in_processes() if isinstance(request, PoolRequest)]


def is_in_target(request: Any) -> bool:
    """Return whether the process of a message is in a function of the user."""
    if isinstance(request, PoolRequest):
        return request.running_for() is not None
    return not request.name.startswith(messages.SYSTEM_PREFIX)


def current_runs(requests: Iterable[Any]) -> dict[RunReference, datetime]:
    """Return the runs that pool processes execute now, with their start by PostgreSQL's clock."""
    runs = (request.current() for request in requests if isinstance(request, PoolRequest))
    return dict(run for run in runs if run is not None)
