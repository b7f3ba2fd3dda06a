"""Executes a job in a pool process: calls the target for each of its runs, and passes on the outcomes.

The worker's main process has claimed the runs. It also records the outcomes, renews the leases, and reads the progress
of this process from `batch_progress`.
"""

import contextlib
import logging
import os
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from billiard.common import terminate_handler_fired

from app import clock, db, errors, machine, messages
from app.broker.celery_app import celery_app
from app.dispatch import batching
from app.messages import Message
from app.process import failpoints
from app.runs import attempts
from workers.attempt import coroutines, isolation, outcomes, output, run_context, stop_signal, task_class, typed_secrets
from workers.attempt.outcomes import EndedAttempt, Outcome
from workers.pool import batch_progress, recorder, recycling, time_limits
from workers.pool.batch_progress import EndedRun
from workers.pool.jobs import Job
from workers.programs import tracking

RECORD_INTERVAL = 0.1
"""Seconds after which finished runs are recorded while the others continue."""

log = logging.getLogger(__name__)


class MessageResult(NamedTuple):
    """The answer of a pool process to its worker's main process after a message."""

    runs: int
    seconds: float
    """The duration of all calls, without the wait for a processor."""
    error: str | None
    """The type of the last exception, or None if all runs succeeded."""
    is_spent: bool = False
    """Whether the process must be replaced: see `workers.cancellation`, `isolation` and `recycling`."""
    processor_seconds: float | None = None
    """The processor time of all calls, with their threads and programs."""
    change: str | None = None
    """See `isolation.lasting_change`."""


def execute(job: Job, worker: str, record: Callable[..., None] = recorder.record) -> MessageResult:
    """Execute the runs of a job, and return when their outcomes are recorded."""
    execution = Execution(job, worker, record)
    started = execution.run()
    seconds = execution.own_seconds()
    if unstarted := job.references[started:]:
        may_be_slow = seconds > batching.MAX_DURATION or recycling.usage.is_short_lived
        requeue = partial(attempts.requeue_unstarted, job.claim_id, unstarted, may_be_slow=may_be_slow)
        count = db.retry_while_unavailable(requeue)
        log.info("message %s: requeued %d runs that were not started in time", job.batch.id, count)
    execution.record(waits=True)
    failpoints.check("recorded")
    # not in a `finally`, because the worker's main process must read the page if this process is killed
    execution.page.close()
    change = recycling.usage.change
    return MessageResult(started, seconds, execution.error, execution.is_spent, execution.processor_seconds, change)


class Execution:
    """The runs of a job in this pool process."""

    def __init__(self, job: Job, worker: str, record: Callable[..., None] = recorder.record) -> None:
        self.job = job
        self.worker = worker
        self.pass_on = record
        self.page = batch_progress.own_page()
        """Shared memory through which the worker's main process knows the progress, even if this process is killed."""
        self.ended: list[EndedAttempt] = []
        """Outcomes that the main process does not have yet."""
        self.began, self.earlier_wait = clock.monotonic(), machine.processor_wait()
        self.seconds = 0.0
        """The duration of the calls."""
        self.processor_seconds = 0.0
        self.error: str | None = None
        self.is_spent = False

    def run(self) -> int:
        """Execute the runs in turn, until the time to start runs is over. Return how many were started."""
        timeout = messages.START_TIMEOUT.total_seconds()
        # a starved process may use half of the grace, because the hard time limit applies to the whole job
        last_start = self.began + timeout + messages.HARD_LIMIT_GRACE.total_seconds() / 2
        if not self.job.is_single and self.began > self.job.answered_at + timeout and not self._has_leases():
            return 0
        start_by, recorded_at, is_stored = min(clock.monotonic() + timeout, last_start), clock.monotonic(), True
        self.page.open(self.job.id, start_by)
        for position, message in enumerate(self.job.batch.messages):
            # The page is written before the clock is read, while the worker reads the clock before the page. So a run
            # that the worker requeues because it has not started will not start here.
            previous, start_by = start_by, min(clock.monotonic() + timeout, last_start)
            self.page.set_next(position, start_by)
            if self.is_spent or not (self.job.is_single or self._may_start(message, previous)):
                return position
            if not is_stored or (self.ended and clock.monotonic() > recorded_at + RECORD_INTERVAL):
                self.record(waits=False)
                recorded_at = clock.monotonic()
            is_stored = self._run(position, message)
            recycling.usage.add_call(message.target)
            self.is_spent |= recycling.usage.is_spent
        return len(self.job.batch.messages)

    def own_seconds(self) -> float:
        """Return the duration of the calls, without their share of the wait for a processor."""
        waited = (machine.processor_wait() - self.earlier_wait) / max(clock.monotonic() - self.began, 1e-6)
        return self.seconds * max(0.0, 1 - waited)

    def _has_leases(self) -> bool:
        """Return whether a job that has arrived late still belongs to this worker, which may have been frozen."""
        try:
            return set(attempts.renew(self.worker, self.job.references).values()) == {attempts.Verdict.KEEP}
        except errors.Unavailable:
            return False

    def _may_start(self, message: Message, start_by: float) -> bool:
        """Return whether a run that has waited behind others is within the time of its batch and its deadline."""
        timeout = messages.START_TIMEOUT.total_seconds()
        if clock.monotonic() > start_by or (self.seconds > timeout and self.own_seconds() > timeout):
            return False
        return message.reference.expires_at is None or self.job.claim.now() <= message.reference.expires_at

    def _run(self, position: int, message: Message) -> bool:
        """Execute a run. Return whether its outcome is safe if this process is killed."""
        started_at = self.job.claim.now()
        self.page.begin(position, started_at)
        failpoints.check("claimed")
        outcome = self.call(message)
        failpoints.check("called")
        outcome = typed_secrets.mask(outcome, message)
        ended = EndedAttempt(message._replace(args=[], kwargs={}), started_at, self.job.claim.now(), outcome)
        self.ended.append(ended)
        self.error = outcome.error["type"] if outcome.error else self.error
        return self.page.add(EndedRun(position, started_at, ended.finished_at, outcome))

    def record(self, *, waits: bool) -> None:
        """Pass the outcomes to the main process. The output comes first, so that a run which has ended has all."""
        db.retry_while_unavailable(output.save)
        db.retry_while_unavailable(partial(self.pass_on, self.ended, waits=waits))
        self.ended = []
        self.page.clear()

    def call(self, message: Message) -> Outcome:
        """Call the target of a run."""
        task = celery_app.tasks[message.target]
        function = task_class.function(task)

        def target() -> Any:
            process, earlier_use, started = os.getpid(), machine.processor_time(), clock.monotonic()
            try:
                return coroutines.finish(function(*message.args, **message.kwargs))
            finally:  # measure only the call, because entering `run_context` takes long in a new process
                self.seconds += clock.monotonic() - started
                self.processor_seconds += machine.processor_time() - earlier_use
                if os.getpid() != process:  # the target has forked, and only its parent may record the run
                    os._exit(0)

        result, programs, timeout = None, tracking.Programs(message.reference), message.timeout.total_seconds()
        try:
            with (
                isolation.of(message.target),
                programs.in_whole_process(),
                run_context.enter(task, message, self.worker, time_limits.latest_stop) as handle_result,
            ):
                result = handle_result(time_limits.call(target, message.id, timeout, programs.ask))
            return outcomes.success(result)
        except BaseException as exc:
            if terminate_handler_fired():  # the process is being stopped
                raise
            return _failure(exc, programs)  # also SystemExit, which does not end a worker
        finally:
            if programs.kill_at is not None or time_limits.latest_stop():
                self.is_spent = recycling.usage.is_interrupted = True
                with contextlib.suppress(OSError):  # the target has used up all descriptors
                    programs.end()


def _failure(exc: BaseException, programs: tracking.Programs) -> Outcome:
    """Return the outcome of a target that raised an exception, perhaps only because its worker is being stopped."""
    stop = time_limits.latest_stop()
    outcome = outcomes.failed(exc, stop)
    if stop is None and stop_signal.may_have_caused(exc, outcome, programs):
        stop_signal.wait_for_main_process()
        if stop_signal.is_stopping():
            programs.ask()  # any others would run beside the next attempt
            return outcomes.INTERRUPTED
    return outcome
