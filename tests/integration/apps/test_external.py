"""Runs of external targets: their queue, and how they end. PostgreSQL is real, the other app is simulated."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support.firing import fire
from support.past_runs import add_canary_run
from support.run_rows import reread

from app import db, errors, queries, schemas, settings
from app.dispatch import batching, outbox
from app.enums import Reason, RunState
from app.messages import CALLS_QUEUE, EXTERNAL_GRACE, Message, RunReference
from app.models import Run, Target
from app.runs import cancelling, transitions
from app.runs.attempts import external
from app.tasks import lifecycle
from beat.chores.repairs import Repairs

TIMEOUT = timedelta(seconds=60)


@pytest.fixture(autouse=True)
def _known(database, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "billing.*@billing")
    settings.load.cache_clear()
    yield
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture
def create(fields):
    def call(**changed):
        task_fields = {"target": "billing.charge", "schedule": {"type": "now"}, "timeout": TIMEOUT} | changed
        with db.transaction() as session:
            return lifecycle.create(session, db.now(session), fields(**task_fields))

    return call


@pytest.fixture
def sent(create, postbox):
    """Return a function that fires a task with an external target, and returns its message."""

    def call(**changed):
        fire(postbox.publish, [create(**changed).id])
        return postbox.sent[-1]

    return call


def retry(attempts):
    return {"max_attempts": attempts, "backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}


def succeed(reference, result='"paid"'):
    with db.transaction() as session:
        return external.succeed(session, reference, result, "1@there")


def fail(reference):
    with db.transaction() as session:
        return external.fail(session, reference, "1@there")


def age(reference, by):
    with db.transaction() as session:
        session.execute(update(Run).where(Run.id == reference.run).values(published_at=Run.published_at - by))


def give_up():
    with db.transaction() as session:
        return external.fail_unanswered(session)


def later(reference, **changed):
    return RunReference(**{name: getattr(reference, name) for name in ("task", "run", "slot", "attempt")} | changed)


def test_a_task_with_an_external_target_uses_the_queue_of_that_app(create):
    assert create().queue == "billing"
    with pytest.raises(errors.Invalid) as caught:
        create(queue="reports")
    assert caught.value.errors.keys() == {"queue"}


def test_other_tasks_cannot_use_the_queue_of_another_app(create):
    with pytest.raises(errors.Invalid) as caught:
        create(target="debug.echo", queue="billing")
    assert caught.value.errors.keys() == {"queue"}


def test_changing_the_target_of_a_task_changes_its_queue(create):
    task = create(target="debug.echo", queue="reports", schedule={"type": "interval", "every": 60})

    def change(**changed):
        with db.transaction() as session:
            return lifecycle.change(session, db.now(session), task.id, changed).queue

    assert change(target="billing.charge") == "billing"
    assert change(priority=1) == "billing"
    assert change(target="debug.echo") == "default"
    assert change(target="billing.charge", queue="default") == "billing"
    assert change(target="debug.echo", queue="reports") == "reports"


def test_a_reported_result_ends_the_run_without_a_start_time(sent):
    reference = sent().reference
    assert reread(reference).state == RunState.QUEUED
    assert succeed(reference)
    run = reread(reference)
    assert (run.state, run.result, run.worker) == (RunState.SUCCEEDED, "paid", "1@there")
    assert run.finished_at > run.published_at
    assert run.started_at is run.attempt_started_at is None
    with db.transaction() as session:
        details = schemas.RunDetailSchema().dump(queries.run(session, run.id))
    assert details["lateness_ms"] is None
    [attempt] = details["attempts"]
    assert (attempt["outcome"], attempt["started_at"]) == ("succeeded", None)


def test_a_result_that_arrives_before_the_confirmation_of_the_broker_is_accepted(sent, postbox):
    postbox.takes = False
    reference = sent().reference
    assert reread(reference).state == RunState.PENDING
    assert succeed(reference)
    with db.transaction() as session:
        transitions.mark_queued(session, [reference])
    run = reread(reference)
    assert (run.state, run.published_at) == (RunState.SUCCEEDED, reference.sent_at)


def test_a_run_without_a_return_value_has_no_result(sent):
    reference = sent().reference
    assert succeed(reference, None)
    assert reread(reference).result is None


def test_a_second_result_is_ignored(sent):
    reference = sent().reference
    assert succeed(reference)
    assert not succeed(reference, '"again"')
    assert fail(reference) is None
    assert reread(reference).result == "paid"


def test_a_reported_failure_is_recorded_and_retried(sent):
    reference = sent(retry=retry(2)).reference
    assert fail(reference) == RunState.RETRYING
    assert not succeed(reference)  # the attempt has ended, and the next one has not begun
    with db.transaction() as session:
        [message] = outbox.reserve_retries(session)
    assert (message.reference.attempt, message.queue) == (2, "billing")
    assert not succeed(reference)  # a late result of the first attempt
    assert fail(message.reference) == RunState.FAILED
    run = reread(reference)
    assert (run.reason, run.error["type"]) == (Reason.ERROR, "ExternalTaskFailed")
    assert str(run.id) in run.error["message"]


def test_the_reference_of_a_run_with_an_own_target_is_rejected(sent):
    reference = sent(target="debug.echo").reference
    assert not succeed(reference)
    assert fail(reference) is None
    assert reread(reference).state == RunState.QUEUED


def test_a_result_for_a_cancelled_run_is_ignored(sent):
    reference = sent().reference
    with db.transaction() as session:
        cancelling.cancel(session, db.now(session), reference.run)
    assert not succeed(reference)
    assert reread(reference).state == RunState.CANCELLED


def test_a_run_without_a_result_fails_after_its_timeout_and_a_grace_period(sent):
    reference = sent(retry=retry(2)).reference
    age(reference, TIMEOUT + EXTERNAL_GRACE)
    assert give_up() == (0, 0)
    age(reference, external.ANSWER_GRACE)
    assert give_up() == (1, 0)
    with db.transaction() as session:
        transitions.mark_queued(session, [message.reference for message in outbox.reserve_retries(session)])
    assert not succeed(reference)  # the app may have started the next attempt
    age(reference, TIMEOUT + EXTERNAL_GRACE + external.ANSWER_GRACE)
    assert give_up() == (0, 1)
    run = reread(reference)
    assert (run.state, run.reason, run.attempt) == (RunState.FAILED, Reason.LOST, 2)
    assert "billing" in run.error["message"]


def test_all_runs_without_a_result_are_ended_with_few_statements(create, postbox, statements):
    """One statement per run could take longer than a transaction may."""
    fire(postbox.publish, [create(retry=retry(2)).id for _ in range(30)])
    references = [message.reference for message in postbox.sent]
    for reference in references:
        age(reference, TIMEOUT + EXTERNAL_GRACE + external.ANSWER_GRACE)
    with statements() as executed:
        assert give_up() == (30, 0)
    assert len(executed) <= 6
    assert {(reread(reference).state, reread(reference).error["type"]) for reference in references} == {
        (RunState.RETRYING, "ExternalTaskTimeout")
    }


def test_runs_with_own_targets_are_never_ended_this_way(sent):
    age(sent(target="debug.echo").reference, timedelta(days=1))
    assert give_up() == (0, 0)


def test_a_run_that_was_never_sent_waits_for_the_queue_of_the_other_app(sent, postbox):
    postbox.takes = False
    reference = sent().reference
    assert give_up() == (0, 0)
    assert reread(reference).state == RunState.PENDING


def test_a_run_in_the_queue_of_another_app_is_not_sent_again_if_its_task_moves(sent):
    reference = sent().reference
    with db.transaction() as session:
        lifecycle.change(session, db.now(session), reference.task, {"target": "billing.refund"})
    assert reread(reference).state == RunState.QUEUED


def test_runs_of_an_external_target_are_sent_one_by_one_even_if_our_workers_once_offered_it(create, postbox):
    with db.transaction() as session:
        session.add(
            Target(
                name="billing.charge",
                queue="default",
                signature="(amount)",
                parameters=[{"name": "amount", "kind": "keyword_only", "default": None, "annotation": None}],
                documentation="",
                duration=timedelta(milliseconds=1),
                last_seen_at=db.now(session),
            )
        )
    batching._Cached.last = (batching._Cached.last[0], 0.0)
    # the durations of external targets are unknown
    ids = [create(kwargs={"cents": 5}).id for _ in range(batching.MIN_RUNS)]
    fire(postbox.publish, ids)
    assert batching.throughput().durations["billing.charge"]
    assert {type(outgoing) for outgoing in postbox.outgoings} == {Message}
    assert len(postbox.outgoings) == batching.MIN_RUNS


def test_it_is_unknown_whether_an_external_target_is_available(create):
    with db.transaction() as session:
        details = schemas.TaskDetailSchema().dump(queries.task_detail(session, create().id))
    assert details["target_available"] is None


def test_the_chore_waits_for_reports_that_were_delayed_by_postgresql(sent, postbox):
    reference = sent().reference
    age(reference, timedelta(hours=1))
    repairs = Repairs(postbox)
    add_canary_run(CALLS_QUEUE)
    repairs.end_unanswered()
    assert reread(reference).state == RunState.QUEUED
    repairs.contact.since -= external.ANSWER_GRACE.total_seconds() + 1
    repairs.end_unanswered()
    assert reread(reference).reason == Reason.LOST


def test_the_chore_waits_for_reports_that_wait_for_a_free_worker(sent, postbox):
    reference = sent().reference
    age(reference, timedelta(hours=1))
    repairs = Repairs(postbox)
    repairs.contact.since -= external.ANSWER_GRACE.total_seconds() + 1
    add_canary_run(CALLS_QUEUE, ago=external.ANSWER_GRACE)
    repairs.end_unanswered()
    assert reread(reference).state == RunState.QUEUED
    add_canary_run(CALLS_QUEUE)
    repairs.end_unanswered()
    assert reread(reference).reason == Reason.LOST
