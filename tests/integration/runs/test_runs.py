"""State changes of runs. Each is only possible from certain states, for the current attempt, and once."""

import math
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
from sqlalchemy import event, select, update
from support import executor
from support.firing import copy_runs, now
from support.run_rows import ERROR, do, failing, kept, reference, reread  # noqa: F401 - `reference` is a fixture

from app import db, errors
from app.dispatch import outbox
from app.enums import Reason, RunState
from app.messages import RunReference
from app.models import Attempt, Run, Task
from app.runs import attempts, transitions
from app.runs.attempts.leases import MIN_LEASE
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")


def again(reference):
    return RunReference(task=reference.task, run=reference.run, slot=reference.slot, attempt=reference.attempt + 1)


def test_a_run_is_claimed_once(reference):
    assert executor.claim(reference, "one@host")
    assert not executor.claim(reference, "two@host")
    run = reread(reference)
    assert (run.state, run.worker) == (RunState.RUNNING, "one@host")
    assert run.started_at == run.attempt_started_at == run.lease_until - MIN_LEASE >= run.scheduled_for


def test_a_result_is_recorded_once(reference):
    executor.claim(reference, "one@host")
    assert executor.succeed(reference, '{"n": 1}')
    assert not executor.succeed(reference, '{"n": 2}')
    assert do(executor.fail, reference, Reason.ERROR, ERROR) is None
    run = reread(reference)
    assert (run.state, run.result, run.error) == (RunState.SUCCEEDED, {"n": 1}, None)


def test_an_unclaimed_run_cannot_get_a_result(reference):
    assert not executor.succeed(reference, "{}")
    assert do(executor.fail, reference, Reason.ERROR, ERROR) is None


def test_a_late_confirmation_does_not_change_a_claimed_run(reference):
    executor.claim(reference, "one@host")
    do(transitions.mark_queued, [reference])
    do(transitions.mark_unsent, [reference])
    assert reread(reference).state == RunState.RUNNING


def test_a_failed_attempt_is_stored_and_the_next_one_follows(reference):
    executor.claim(reference, "one@host")
    assert do(executor.fail, reference, Reason.ERROR, ERROR) == RunState.RETRYING
    [message] = do(outbox.reserve_retries)
    assert message.reference == again(reference)
    [past] = kept(reference)
    assert (past.attempt, past.worker, past.outcome, past.error) == (1, "one@host", "failed", ERROR)
    first_start = reread(reference).started_at
    executor.claim(message.reference, "two@host")
    run = reread(reference)
    assert run.started_at == first_start < run.attempt_started_at  # lateness refers to the first attempt


def test_a_run_fails_after_its_last_attempt(reference):
    for number in range(3):
        assert executor.claim(reference, "one@host")
        state = do(executor.fail, reference, Reason.ERROR, ERROR)
        if number < 2:
            [message] = do(outbox.reserve_retries)
            reference = message.reference
    assert state == RunState.FAILED
    run = reread(reference)
    assert (run.state, run.reason, run.attempt, run.error) == (RunState.FAILED, Reason.ERROR, 3, ERROR)
    assert len(kept(reference)) == 2


def test_a_retry_is_sent_when_it_is_due(reference):
    executor.claim(reference, "one@host")
    do(executor.fail, reference, Reason.ERROR, ERROR)
    with db.transaction() as session:
        session.execute(update(Run).values(retry_at=db.now(session) + timedelta(seconds=60)))
    assert do(outbox.reserve_retries) == []


def test_a_superseded_attempt_changes_nothing(reference):
    executor.claim(reference, "one@host")
    with db.transaction() as session:
        executor.pass_time(session, MIN_LEASE)
    assert do(executor.rescue) == (1, 0)
    [message] = do(outbox.reserve_retries)
    executor.claim(message.reference, "two@host")
    assert not executor.succeed(reference, '{"from": "the dead"}')
    assert do(executor.fail, reference, Reason.ERROR, ERROR) is None
    assert not executor.claim(reference, "one@host")
    assert executor.succeed(message.reference, "{}")
    assert [past.outcome for past in kept(reference)] == ["lost"]


def test_a_run_whose_workers_died_twice_more_than_it_has_attempts_has_failed(reference):
    for _ in range(5):
        executor.claim(reference, "one@host")
        with db.transaction() as session:
            executor.pass_time(session, MIN_LEASE)
        rescued = do(executor.rescue)
        reference = next((message.reference for message in do(outbox.reserve_retries)), reference)
    assert rescued == (0, 1)
    run = reread(reference)
    assert (run.state, run.reason, run.error["type"]) == (RunState.FAILED, Reason.LOST, "WorkerLost")


def test_all_runs_of_a_dead_worker_are_rescued_with_few_statements(reference):
    """One statement per run could take longer than a transaction may."""
    executor.claim(reference, "one@host")
    seen = []
    with db.transaction() as session:
        executor.pass_time(session, MIN_LEASE * 2)
        copy_runs(session, 400)
        event.listen(
            session.connection(), "before_cursor_execute", lambda *event_arguments: seen.append(event_arguments[2])
        )
        assert executor.rescue(session) == (401, 0)
    assert len(seen) <= 5
    with db.transaction() as session:
        runs = session.scalars(select(Run)).all()
        pasts = session.scalars(select(Attempt)).all()
    assert {(run.state, run.reason, run.attempt, run.error["type"]) for run in runs} == {
        (RunState.RETRYING, Reason.LOST, 1, "WorkerLost")
    }
    assert {(past.attempt, past.worker, past.outcome, past.error["type"]) for past in pasts} == {
        (1, "one@host", "lost", "WorkerLost")
    }
    assert {past.run_id for past in pasts} == {run.id for run in runs}
    assert len(do(outbox.reserve_retries)) == 401


def test_a_run_with_heartbeats_does_not_count_as_lost(reference):
    executor.claim(reference, "one@host")
    with db.transaction() as session:
        executor.pass_time(session, MIN_LEASE)
    do(executor.renew, reference)
    assert do(executor.rescue) == (0, 0)


def fail_for_good(reference):
    for attempt in (reference, again(reference), again(again(reference))):
        assert executor.claim(attempt, "one@host")
        state = failing(attempt, retry_after=0.0)
        do(outbox.reserve_retries)
    assert state == RunState.FAILED


@pytest.mark.usefixtures("frozen_clock")
def test_a_target_can_choose_the_time_of_the_next_attempt(reference):
    executor.claim(reference, "one@host")
    assert failing(reference, retry_after=30.0) == RunState.RETRYING
    with db.transaction() as session:
        assert timedelta(seconds=25) < reread(reference).retry_at - db.now(session) < timedelta(seconds=31)


def test_no_attempt_follows_a_permanent_failure(reference):
    executor.claim(reference, "one@host")
    assert failing(reference, retry_after=math.inf) == RunState.FAILED
    assert kept(reference) == []


def test_a_failed_run_can_get_a_further_attempt(reference):
    fail_for_good(reference)
    with db.transaction() as session:
        assert attempts.retry(session, db.now(session), reference.run).state == RunState.RETRYING
    assert [past.attempt for past in kept(reference)] == [1, 2, 3]
    [message] = do(outbox.reserve_retries)
    assert (message.reference.run, message.reference.attempt) == (reference.run, 4)
    assert executor.claim(message.reference, "two@host")
    assert executor.succeed(message.reference, "1")
    assert reread(reference).state == RunState.SUCCEEDED


def test_only_a_failed_run_of_an_existing_task_can_be_retried(reference):
    with pytest.raises(errors.Conflict, match="this one is"), db.transaction() as session:
        attempts.retry(session, db.now(session), reference.run)
    with pytest.raises(errors.NotFound), db.transaction() as session:
        attempts.retry(session, db.now(session), reference.task)
    fail_for_good(reference)
    with db.transaction() as session:
        lifecycle.delete(session, db.now(session), reference.task)
    with pytest.raises(errors.Conflict, match="deleted"), db.transaction() as session:
        attempts.retry(session, db.now(session), reference.run)


def manual(reference):
    """Return another claimed run of the same task."""
    with db.transaction() as session:
        run = extra_runs.run(session, db.now(session), reference.task, None, None)
    new_reference = RunReference(task=reference.task, run=run.id, slot=run.scheduled_for, attempt=1)
    assert executor.claim(new_reference, "one@host")
    return new_reference


def test_a_task_is_paused_after_some_failures_in_a_row(reference):
    def state():
        with db.transaction() as session:
            task = session.get_one(Task, reference.task)
            return task.state, task.note

    with db.transaction() as session:
        session.execute(
            update(Task).values(
                pause_after_failures=2, state="active", next_run_at=db.now(session) + timedelta(hours=1)
            )
        )
    failing(manual(reference), retry_after=math.inf)
    executor.succeed(manual(reference), None)
    failing(manual(reference), retry_after=math.inf)
    assert state()[0] == "active"
    failing(manual(reference), retry_after=math.inf)
    assert state() == ("paused", "Paused by Punctual: its last 2 runs failed.")
    with db.transaction() as session:
        pausing.resume(session, db.now(session), reference.task, "last")
    failing(manual(reference), retry_after=math.inf)
    assert state()[0] == "active"  # failures before the resume do not count


def test_two_simultaneous_failures_pause_their_task(reference):
    with db.transaction() as session:
        session.execute(update(Task).values(pause_after_failures=2, state="active", next_run_at=db.now(session)))
    references = [manual(reference), manual(reference)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(failing, retry_after=math.inf), references))
    with db.transaction() as session:
        assert session.get_one(Task, reference.task).state == "paused"


def test_runs_that_cannot_be_sent_do_not_prevent_others_from_being_sent(reference):
    """Their queue may be missing. They stay pending and are tried again and again."""
    moment = now()
    with db.transaction() as session:
        copy_runs(session, outbox.BATCH)
        tried = {"fired_at": moment - timedelta(hours=1), "published_at": moment - timedelta(seconds=5)}
        session.execute(update(Run).values(state=RunState.PENDING, **tried))
        unsent = {"fired_at": moment - timedelta(seconds=10), "published_at": None}
        session.execute(update(Run).where(Run.id == reference.run).values(unsent))
        assert reference.run in {message.id for message in outbox.reserve_pending(session)}


def test_a_manual_run_can_have_its_own_arguments(reference):
    with db.transaction() as session:
        run = extra_runs.run(session, db.now(session), reference.task, ["a"], None)
    [message] = do(outbox.reserve_run, run.id)
    assert (message.args, message.kwargs, run.trigger) == (["a"], {}, "manual")
    assert do(outbox.reserve_run, run.id) == []  # it is being sent


def test_the_next_attempt_uses_the_present_target_and_arguments_of_the_task(reference):
    executor.claim(reference, "one@host")
    do(attempts.requeue, [reference])
    sleep = {"target": "debug.sleep", "kwargs": {"seconds": 3}, "queue": "slow"}
    with db.transaction() as session:
        lifecycle.change(session, db.now(session), reference.task, sleep)
    [message] = do(outbox.reserve_retries)
    assert (message.target, message.queue, message.kwargs) == ("debug.sleep", "slow", {"seconds": 3})
    run = reread(reference)
    assert (run.target, run.queue) == ("debug.sleep", "slow")


def test_a_run_with_its_own_arguments_keeps_the_target_that_they_were_meant_for(reference):
    with db.transaction() as session:
        run = extra_runs.run(session, db.now(session), reference.task, ["a"], None)
        lifecycle.change(session, db.now(session), reference.task, {"target": "debug.sleep", "kwargs": {"seconds": 3}})
    [message] = do(outbox.reserve_run, run.id)
    assert (message.target, message.args, message.kwargs) == ("debug.echo", ["a"], {})


def test_two_manual_runs_in_the_same_microsecond_have_different_slots(reference):
    with db.transaction() as session:
        now = db.now(session)
        first, second = (extra_runs.run(session, now, reference.task, None, None) for _ in range(2))
    assert first.id != second.id
    assert first.scheduled_for < second.scheduled_for


def requeued(reference):
    """Requeue a claimed run and make it claimable again. Return the reference of the next attempt."""
    assert do(attempts.requeue, [reference]) == 1
    with db.transaction() as session:
        [message] = outbox.reserve_retries(session)
    return message.reference


def test_a_requeued_run_is_due_immediately_with_a_further_attempt(reference):
    executor.claim(reference, "one@host")
    assert requeued(reference) == again(reference)
    assert not executor.succeed(reference, '"late"')
    run = reread(reference)
    assert (run.state, run.attempt, run.reason, run.error) == (RunState.PENDING, 2, None, None)
    [past] = kept(reference)
    assert (past.outcome, past.worker, past.error) == ("requeued", "one@host", None)


def test_only_a_running_run_can_be_requeued(reference):
    assert do(attempts.requeue, [reference]) == 0
    executor.claim(reference, "one@host")
    assert do(attempts.requeue, [again(reference)]) == 0
    executor.succeed(reference, None)
    assert do(attempts.requeue, [reference]) == 0
    assert kept(reference) == []


def test_a_failed_run_of_a_deleted_task_is_not_retried(reference):
    executor.claim(reference, "one@host")
    do(lifecycle.delete, now(), reference.task)
    assert do(executor.fail, reference, Reason.ERROR, ERROR) == RunState.CANCELLED
    run = reread(reference)
    assert (run.reason, run.error, run.finished_at is None) == (Reason.TASK_DELETED, ERROR, False)


def test_a_requeued_run_of_a_deleted_task_is_cancelled_and_not_sent(reference):
    executor.claim(reference, "one@host")
    do(lifecycle.delete, now(), reference.task)
    assert do(attempts.requeue, [reference]) == 1
    assert do(outbox.reserve_retries) == []
    assert (reread(reference).state, reread(reference).reason) == (RunState.CANCELLED, Reason.TASK_DELETED)


def test_a_requeued_attempt_does_not_count(reference):
    executor.claim(reference, "one@host")
    reference = requeued(reference)
    for state in (RunState.RETRYING, RunState.RETRYING, RunState.FAILED):  # three attempts are allowed
        executor.claim(reference, "two@host")
        assert do(executor.fail, reference, Reason.ERROR, ERROR) == state
        with db.transaction() as session:
            outbox.reserve_retries(session)
        reference = again(reference)
    assert [past.outcome for past in kept(reference)] == ["requeued", "failed", "failed"]
