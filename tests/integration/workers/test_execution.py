"""Executing a run: claiming it, calling the target, and recording the result, with a real PostgreSQL."""

import os
import pickle
import signal
import time
from datetime import timedelta
from functools import partial
from typing import ClassVar
from uuid import uuid4

import pytest
from celery import signals
from celery.exceptions import Ignore
from sqlalchemy import select, update
from support import executor
from support.firing import fire

from app import clock, db, errors
from app.broker.celery_app import celery_app
from app.enums import Reason, RunState
from app.models import Run, Task
from app.runs import attempts, cancelling
from app.runs.attempts import claims
from app.tasks import lifecycle
from punctual import PermanentFailure, RetryLater
from workers import cancellation
from workers.attempt import outcomes
from workers.pool import jobs
from workers.targets import debug

RETRY = {"backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def queue(fields, postbox):
    """Return a function that creates a queued run of a task, and returns its message."""

    def make(**changed):
        with db.transaction() as session:
            task = lifecycle.create(session, db.now(session), fields(schedule={"type": "now"}, **changed))
        fire(postbox.publish, [task.id])
        return postbox.sent[-1]

    return make


@pytest.fixture
def message(queue):
    return queue()


@pytest.fixture
def execute(monkeypatch):
    """Return a function that executes a run as a pool process does, with another function as its target."""

    def call(message, function):
        monkeypatch.setattr(debug.echo, "run", lambda *_, **__: function())
        return executor.execute([message])

    return call


@pytest.fixture(autouse=True)
def restore_signal_handlers():
    numbers = (signal.SIGALRM, cancellation.SIGNAL)
    handlers = [signal.getsignal(number) for number in numbers]
    yield
    for number, handler in zip(numbers, handlers, strict=True):
        signal.signal(number, handler)
    cancellation.publish([])


def reread(message):
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.id == message.id)).one()


def fail(exc):
    def call():
        raise exc

    return call


def test_a_result_is_recorded(message, execute):
    report = execute(message, lambda: {"n": 1})
    assert (report.runs, report.error) == (1, None)
    run = reread(message)
    assert (run.state, run.result, run.worker) == (RunState.SUCCEEDED, {"n": 1}, "w@h")


def test_a_message_that_is_delivered_again_is_ignored(message, execute):
    execute(message, lambda: 1)
    called = []
    assert execute(message, lambda: called.append(1)) is None
    assert called == []


@pytest.fixture
def lose_answer(monkeypatch):
    """Return a function that claims a message, loses the connection after the commit, and then reconnects."""
    claim_all, claimer = attempts.claim, jobs.Claimer("w@h")

    def claim(*args, **options):
        monkeypatch.setattr(attempts, "claim", claim_all)
        claim_all(*args, **options)
        raise errors.Unavailable

    def call(message):
        monkeypatch.setattr(attempts, "claim", claim)
        with pytest.raises(errors.Unavailable):
            claimer.claim([[message.key]])
        claimer.ids.undo_doubtful()

    return call


def test_a_run_whose_claim_got_no_answer_executes_as_the_same_attempt(message, execute, lose_answer):
    lose_answer(message)
    run = reread(message)
    assert (run.state, run.started_at, run.claim_id) == (RunState.PENDING, None, None)
    execute(message, lambda: 1)
    assert (reread(message).state, reread(message).attempt) == (RunState.SUCCEEDED, 1)


def test_a_claim_without_an_answer_does_not_interrupt_the_same_run_in_another_process(message, lose_answer):
    executor.claim(message.reference, "w@h")
    lose_answer(message)
    assert (reread(message).state, reread(message).attempt) == (RunState.RUNNING, 1)


def test_a_claim_that_postgresql_executes_after_its_connection_was_lost_is_undone_too(message, monkeypatch):
    claimer, claim_all, late = jobs.Claimer("w@h"), attempts.claim, []

    def claim(*args, **options):
        late.append(partial(claim_all, *args, **options))
        raise errors.Unavailable

    monkeypatch.setattr(attempts, "claim", claim)
    with pytest.raises(errors.Unavailable):
        claimer.claim([[message.key]])
    claimer.ids.undo_doubtful()
    assert late[0]().runs.keys() == {message.id}
    claimer.ids.undo_doubtful()
    assert reread(message).state == RunState.PENDING


def test_only_a_claim_that_is_suddenly_slow_is_repeated(monkeypatch):
    monkeypatch.setattr(claims, "_last_duration", 0.0)
    answers = [attempts.Claim(set(), None, clock.monotonic() - seconds) for seconds in (0, 60, 60, 60, 0)]
    assert [attempts.is_outdated(answer) for answer in answers] == [False, True, False, False, False]


def test_an_error_is_recorded_with_its_traceback_and_reported_to_flower(message, execute):
    assert execute(message, lambda: 1 / 0).error == "ZeroDivisionError"
    run = reread(message)
    assert (run.state, run.reason) == (RunState.FAILED, Reason.ERROR)
    assert (run.error["type"], run.error["message"]) == ("ZeroDivisionError", "division by zero")
    assert "Traceback" in run.error["traceback"]


@pytest.mark.real_clock
def test_a_target_that_exceeds_its_timeout_is_interrupted(queue, execute):
    message = queue(timeout=timedelta(seconds=1))
    assert execute(message, lambda: time.sleep(20)).seconds < 10
    run = reread(message)
    assert (run.reason, run.error["type"]) == (Reason.TIMEOUT, "SoftTimeLimitExceeded")


def cancel(run):
    """Return a target that cancels its own run."""

    def call():
        cancellation.publish([run])
        os.kill(os.getpid(), cancellation.SIGNAL)
        return "done"

    return call


def test_a_cancelled_run_is_interrupted_and_recorded_as_cancelled(message, execute):
    with db.transaction() as session:
        cancelling.cancel(session, db.now(session), message.id)  # the signal arrives while the run is waiting
        session.execute(update(Run).values(state="queued", reason=None, finished_at=None, cancel_reason="by_user"))
    execute(message, cancel(message.id))
    run = reread(message)
    assert (run.state, run.reason, run.error["type"]) == ("cancelled", Reason.BY_USER, "Cancelled")


def test_the_order_to_stop_an_earlier_attempt_does_not_fail_the_next_one(message, execute):
    cancellation.publish([message.id])
    execute(message, lambda: "done")
    assert reread(message).state == RunState.SUCCEEDED


def test_the_signal_for_another_run_is_ignored(message, execute):
    execute(message, cancel(uuid4()))
    assert (reread(message).state, reread(message).result) == (RunState.SUCCEEDED, "done")


@pytest.mark.parametrize("number", [signal.SIGALRM, cancellation.SIGNAL])
def test_a_signal_between_two_targets_is_ignored(message, execute, monkeypatch, number):
    """While a run is claimed or recorded, an exception would break the connection to PostgreSQL."""
    record = outcomes.record

    def disturbed(*arguments):
        cancellation.publish([message.id])
        os.kill(os.getpid(), number)
        record(*arguments)

    monkeypatch.setattr(outcomes, "record", disturbed)
    execute(message, lambda: "done")
    assert reread(message).state == RunState.SUCCEEDED


class RecordingTask(celery_app.Task):
    """Records its calls. Flask's documentation suggests such a `__call__` for an application context."""

    seen: ClassVar = []

    def before_start(self, *_):
        self.seen.append("before_start")

    def __call__(self, *args, **kwargs):
        self.seen.append("call")
        return self.run(*args, **kwargs)

    def on_failure(self, exc, task_id, *_):
        self.seen.append((type(exc), task_id))


@celery_app.task(name="test.watched", base=RecordingTask)
def watched():
    raise ZeroDivisionError


def with_target(message, target):
    with db.transaction() as session:
        for table in (Task, Run):
            session.execute(update(table).values(target=target))
    return message._replace(target=target)


@pytest.fixture
def connect(request):
    """Connect a receiver until the test ends, because any receiver prevents the prepared calls of later tests."""

    def connect_(signal, receiver):
        signal.connect(receiver)
        request.addfinalizer(lambda: signal.disconnect(receiver))

    return connect_


def test_hooks_and_signals_of_celery_work_for_recorded_runs(message, connect):
    def failed(sender, **_):
        RecordingTask.seen.append(sender.name)

    connect(signals.task_failure, failed)
    executor.execute([with_target(message, "test.watched")])
    assert RecordingTask.seen == ["before_start", "call", (ZeroDivisionError, str(message.id)), "test.watched"]


@celery_app.task(name="test.persistent", autoretry_for=(OSError,), retry_kwargs={"countdown": 300})
def persistent():
    raise OSError("no answer")


def test_a_task_that_retries_itself_gets_another_attempt_and_sends_no_message(queue, connect):
    seen = []

    def note(signal, **_):
        seen.append(signal)

    for signal_ in (signals.before_task_publish, signals.task_retry, signals.task_failure):
        connect(signal_, note)
    message = queue(retry={"max_attempts": 2} | RETRY)
    executor.execute([with_target(message, "test.persistent")])
    run = reread(message)
    assert (run.state, run.error["type"], run.error["message"]) == (RunState.RETRYING, "OSError", "no answer")
    assert run.retry_at - run.attempt_started_at > timedelta(minutes=4)
    assert seen == [signals.task_retry]


def test_only_the_parent_records_the_run_of_a_target_that_forks(message, execute):
    process = os.getpid()

    def fork():
        child = os.fork()
        return bool(child and os.waitpid(child, 0))

    try:
        execute(message, fork)
    finally:
        if os.getpid() != process:  # otherwise the tests would continue in both processes
            os._exit(1)
    assert reread(message).result is True


def test_a_run_that_raises_ignore_has_succeeded(message, execute):
    execute(message, fail(Ignore()))
    assert (reread(message).state, reread(message).result) == (RunState.SUCCEEDED, None)


def test_a_target_can_choose_the_time_of_the_next_attempt(queue, execute):
    message = queue(retry={"max_attempts": 2} | RETRY)
    execute(message, fail(RetryLater("busy", after=timedelta(minutes=5))))
    run = reread(message)
    assert (run.state, run.error["message"]) == (RunState.RETRYING, "busy")
    assert run.retry_at - run.attempt_started_at > timedelta(minutes=4)


def test_no_attempt_follows_a_permanent_failure(queue, execute):
    message = queue(retry={"max_attempts": 9} | RETRY)
    execute(message, fail(PermanentFailure("no such account")))
    assert reread(message).state == RunState.FAILED


@pytest.mark.parametrize("after", [-1, float("inf"), float("nan"), timedelta(seconds=-1), 1.8e12])
def test_an_invalid_delay_raises_an_error_in_the_target(after):
    with pytest.raises(ValueError, match="after must be"):
        RetryLater(after=after)


def test_exceptions_of_targets_can_be_pickled():
    assert vars(pickle.loads(pickle.dumps(RetryLater("busy", after=3)))) == {"after": 3.0}


@pytest.mark.parametrize(
    ("result", "stored"),
    [
        (None, None),
        ({"a": [1, "x", None, True, 0.5]}, {"a": [1, "x", None, True, 0.5]}),
        ("a\0b\ud800", "a\N{SYMBOL FOR NULL}b?"),
        ({"k\0": ["\0"]}, {"k\N{SYMBOL FOR NULL}": ["\N{SYMBOL FOR NULL}"]}),
        (float("nan"), "nan"),
        ({1, 2}, [1, 2]),
        (b"bytes", "b'bytes'"),
    ],
)
def test_any_result_of_a_target_can_be_stored(message, execute, result, stored):
    execute(message, lambda: result)
    run = reread(message)
    assert (run.state, run.result) == (RunState.SUCCEEDED, stored)


def test_a_run_succeeds_even_if_its_result_cannot_be_read(message, execute):
    class Changing(dict):
        def items(self):
            raise RuntimeError("dictionary changed size during iteration")

    execute(message, lambda: Changing(a=1))
    assert (reread(message).state, reread(message).result) == (RunState.SUCCEEDED, "{'a': 1}")


def test_a_result_over_64_kib_is_truncated_with_a_note(message, execute):
    execute(message, lambda: "x" * 100_000)
    stored = reread(message).result
    assert stored["truncated"] is True
    assert stored["size"] == 100_002
    assert len(stored["start"]) < 64 * 1024


def test_the_error_of_a_run_contains_no_password_of_a_url(message, execute):
    execute(message, fail(RuntimeError("503 Server Error: Busy for url: https://billing:hunter2@api.example.com/x")))
    error = reread(message).error
    assert error["message"] == "503 Server Error: Busy for url: https://***@api.example.com/x"
    assert "hunter2" not in error["traceback"]


def test_any_exception_of_a_target_can_be_stored(message, execute):
    execute(message, fail(RuntimeError("\0\ud800" + "x" * 100_000)))
    error = reread(message).error
    assert error["message"].startswith("\N{SYMBOL FOR NULL}?x")
    assert len(error["message"]) == outcomes.MAX_MESSAGE
    assert len(error["traceback"]) <= outcomes.MAX_TRACEBACK
