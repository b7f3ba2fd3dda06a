"""The beats end an attempt that outlives its timeout, whatever the heartbeats of its worker say."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support import executor
from support.firing import fire
from support.migrations import convert_old_rows
from support.run_rows import RETRY, do, kept, reread

from app import db
from app.messages import MAX_TIMEOUT
from app.models import Task
from app.runs import attempts
from app.runs.apps import app_claims
from app.runs.attempts import backstop, external
from beat.chores.rescue import Rescue
from punctual.celery.shared import claims

pytestmark = pytest.mark.usefixtures("database", "frozen_clock")
TIMEOUT = timedelta(seconds=100)
SECOND = timedelta(seconds=1)


@pytest.fixture
def claimed(create, postbox):
    def make(**fields):
        fire(postbox.publish, [create(schedule={"type": "now"}, timeout=TIMEOUT, **fields).id])
        assert executor.claim(postbox.sent[-1].reference, "one@host")
        return postbox.sent[-1].reference

    return make


def ended_after(duration):
    do(executor.pass_time, duration)
    return do(backstop.end_overrun)


def test_an_attempt_with_heartbeats_fails_after_its_timeout_and_the_grace_period(claimed):
    reference = claimed()
    assert ended_after(TIMEOUT + backstop.GRACE - SECOND) == 0
    assert do(executor.renew, reference) == "keep"
    assert ended_after(2 * SECOND) == 1
    run = reread(reference)
    assert (run.state, run.reason, run.error["type"]) == ("failed", "timeout", "TimeoutOverrun")
    assert do(executor.renew, reference) == "lost"


def test_an_overrun_attempt_is_retried_like_any_timeout(claimed):
    reference = claimed(retry=RETRY | {"max_attempts": 2})
    assert ended_after(2 * TIMEOUT) == 1
    assert (reread(reference).state, [attempt.outcome for attempt in kept(reference)]) == ("retrying", ["timeout"])


def test_a_running_attempt_keeps_its_timeout_if_that_of_its_task_is_shortened(claimed):
    claimed()
    with db.transaction() as session:
        session.execute(update(Task).values(timeout=SECOND))
    assert ended_after(TIMEOUT) == 0


def test_a_success_that_is_recorded_after_the_backstop_still_counts(claimed):
    reference = claimed()
    assert ended_after(2 * TIMEOUT) == 1
    assert attempts.finish([attempts.Success(reference)]) == {reference: "succeeded"}


@pytest.mark.parametrize(("contact", "state"), [(0, "running"), (600, "failed")])
def test_after_an_outage_of_postgresql_workers_get_time_to_record_their_outcomes(claimed, postbox, contact, state):
    reference = claimed()
    do(executor.pass_time, 2 * TIMEOUT)
    rescue_thread = Rescue(postbox)
    rescue_thread.contact.since -= contact
    rescue_thread.end_overrun()
    assert reread(reference).state == state


@pytest.fixture
def app_run(configure, create, postbox):
    """Return a function that sends a run to a connected app."""
    configure(PUNCTUAL_EXTERNAL_TARGETS="till.*@till")

    def send(timeout=TIMEOUT):
        fire(postbox.publish, [create(target="till.sell", schedule={"type": "now"}, timeout=timeout).id])
        return postbox.sent[-1].reference

    return send


def claim_in_app(reference, retries=0, target="till.sell", **options):
    claim = app_claims.AppClaim(claims.make_id(0, 0, retries), reference, target, continues=retries > 0, **options)
    assert app_claims.decide([claim], "celery@till") == {claim.id: "granted"}
    return claim.id


def test_in_an_app_each_execution_gets_the_whole_timeout_and_a_waiting_retry_none(app_run):
    reference = app_run()
    do(app_claims.end_claim, reference, claim_in_app(reference))
    assert ended_after(10 * TIMEOUT) == 0
    claim_id = claim_in_app(reference, retries=1)
    assert do(attempts.claim_reported, reference, "celery@till", 0, external.lease(), claim_id)
    assert ended_after(TIMEOUT) == 0
    assert ended_after(TIMEOUT) == 1


def test_a_waiting_retry_that_a_worker_of_an_earlier_release_has_recorded_is_left_alone(app_run):
    reference = app_run()
    claim_in_app(reference)
    do(attempts.renew_reported, [reference], external.MAX_BACKLOG)
    convert_old_rows()
    assert ended_after(10 * TIMEOUT) == 0


@pytest.mark.parametrize("replacement", [{"target": "till.other"}, {"is_member": True}])
def test_a_replacement_keeps_the_limits_of_its_app(app_run, replacement):
    reference = app_run()
    claim_in_app(reference)
    claim_in_app(reference, retries=1, **replacement)
    assert ended_after(10 * TIMEOUT) == 0


def test_an_imported_task_keeps_the_limits_of_its_app(app_run):
    claim_in_app(app_run(timeout=MAX_TIMEOUT))
    assert ended_after(2 * MAX_TIMEOUT) == 0
