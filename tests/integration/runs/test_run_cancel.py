"""Cancelling runs that wait, that execute, or whose task is deleted."""

import pytest
from sqlalchemy import update
from support import executor
from support.run_rows import ERROR, do, failing, reference, reread  # noqa: F401 - `reference` is a fixture

from app import db, errors
from app.enums import Reason, RunState
from app.models import Run
from app.runs import attempts, cancelling
from app.runs.attempts.leases import MIN_LEASE
from app.tasks import lifecycle

pytestmark = pytest.mark.usefixtures("database")


def test_a_cancelled_waiting_run_never_starts(reference):
    with db.transaction() as session:
        run = cancelling.cancel(session, db.now(session), reference.run)
    assert (run.state, run.reason) == (RunState.CANCELLED, Reason.BY_USER)
    assert not executor.claim(reference, "one@host")


def cancel(reference):
    with db.transaction() as session:
        return cancelling.cancel(session, db.now(session), reference.run)


def test_a_running_run_is_cancelled_by_its_worker(reference):
    executor.claim(reference, "one@host")
    assert do(executor.renew, reference) == "keep"
    assert (cancel(reference).state, reread(reference).cancel_reason) == (RunState.RUNNING, Reason.BY_USER)
    assert do(executor.renew, reference) == "cancel"
    assert failing(reference) == RunState.CANCELLED
    run = reread(reference)
    assert (run.state, run.reason, run.error) == (RunState.CANCELLED, Reason.BY_USER, ERROR)
    assert run.finished_at is not None


def test_a_heartbeat_does_not_wait_for_a_slow_transaction_that_cancels_another_run(reference):
    executor.claim(reference, "one@host")
    with db.transaction() as slow:
        slow.execute(update(Run).values(cancel_reason=Reason.BY_USER))
        # waiting would raise an error at the time limit for a lock
        assert do(executor.renew, reference) == "keep"
    assert do(executor.renew, reference) == "cancel"


def test_a_run_that_returns_before_it_is_interrupted_has_succeeded(reference):
    executor.claim(reference, "one@host")
    cancel(reference)
    assert executor.succeed(reference, "1")
    assert reread(reference).state == RunState.SUCCEEDED


def test_a_cancelled_run_of_a_dead_worker_is_not_retried(reference):
    executor.claim(reference, "one@host")
    cancel(reference)
    with db.transaction() as session:
        executor.pass_time(session, MIN_LEASE)
    do(executor.rescue)
    assert reread(reference).state == RunState.CANCELLED


def test_a_cancelled_run_that_is_requeued_is_cancelled(reference):
    executor.claim(reference, "one@host")
    cancel(reference)
    assert do(attempts.requeue, [reference]) == 1
    run = reread(reference)
    assert (run.state, run.reason, run.finished_at is not None) == (RunState.CANCELLED, Reason.BY_USER, True)


def test_a_run_that_has_ended_cannot_be_cancelled(reference):
    executor.claim(reference, "one@host")
    executor.succeed(reference, None)
    with pytest.raises(errors.Conflict, match="this one is succeeded"):
        cancel(reference)


def test_deleting_a_task_cancels_its_waiting_runs(reference):
    with db.transaction() as session:
        lifecycle.delete(session, db.now(session), reference.task)
    run = reread(reference)
    assert (run.state, run.reason) == (RunState.CANCELLED, Reason.TASK_DELETED)
