"""Executing a batch: the pool process and the worker's main process, both in this process with a real PostgreSQL."""

import math
import os
import signal
import sys
import time
from contextlib import contextmanager
from datetime import timedelta
from types import SimpleNamespace
from unittest import mock

import pytest
from celery.worker import state
from kombu.message import Message as Delivery
from kombu.serialization import dumps
from sqlalchemy import select, update
from support import executor
from support.firing import fire, sweep_all

import punctual
from app import db, messages
from app.broker import envelopes
from app.broker.celery_app import celery_app
from app.dispatch import batching, outbox
from app.enums import Reason, RunState
from app.messages import Batch
from app.models import Run, Target, Task
from app.runs import attempts, cancelling
from app.runs.attempts.leases import MIN_LEASE
from app.tasks import lifecycle
from workers import cancellation
from workers.attempt import write_queue
from workers.attempt.outcomes import EndedAttempt, Outcome
from workers.node import announcements, autoscaler, heartbeat
from workers.pool import batch_progress, durations, execution, loads, requests, sizing
from workers.pool.batch_progress import EndedRun
from workers.pool.intake import intake
from workers.pool.requests import PoolRequest
from workers.targets import debug  # noqa: F401 - registers debug.echo

pytestmark = pytest.mark.usefixtures("database")
WORKER = "w@h"
JOBS = {}
"""The claimed runs of each batch, by its id."""
NO_BACKOFF = {"backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}


@celery_app.task(name="test.each", bind=True)
def each(self, behaviour=None, seconds=0):
    """Behave as the arguments say."""
    if behaviour == "fail":
        raise ValueError(self.request.id)
    if behaviour == "exit":
        sys.exit(3)
    if behaviour == "large":
        return "x" * 60_000
    time.sleep(seconds)
    assert punctual.current_run().id == self.request.id
    return self.request.id


@pytest.fixture(autouse=True)
def restore_signal_handlers():
    handlers = {number: signal.getsignal(number) for number in (signal.SIGALRM, cancellation.SIGNAL)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.fixture
def batched(fields, postbox):
    """Return a function that fires one task for each of the given kwargs, and returns the runs as one batch."""

    def make(*arguments, **changed):
        with db.transaction() as session:
            target_columns = {"queue": "default", "signature": "", "documentation": "", "last_seen_at": db.now(session)}
            session.merge(Target(name="test.each", **target_columns))
        with db.transaction() as session:
            db.set_time_limit(session, db.BULK_LIMIT)
            now = db.now(session)
            items = [
                fields(target="test.each", kwargs=kwargs, schedule={"type": "now"}, **changed) for kwargs in arguments
            ]
            tasks = lifecycle.create_many(session, now, items)
        fire(postbox.publish, [task.id for task in tasks])
        order = {task.id: number for number, task in enumerate(tasks)}
        return Batch.of(sorted(postbox.sent, key=lambda message: order[message.reference.task]))

    return make


def reread(batch):
    with db.transaction() as session:
        runs = session.scalars(select(Run).where(Run.id.in_([message.id for message in batch.messages])))
        by_id = {run.id: run for run in runs}
    return [by_id[message.id] for message in batch.messages]


def states(batch):
    return [run.state for run in reread(batch)]


def request(batch):
    """Return the batch as the worker's main process sees it."""
    body, headers = envelopes._batch_envelope(batch, "tests@here")
    content_type, encoding, body = dumps(body, serializer="json")
    delivery = Delivery(body=body, headers=headers, content_type=content_type, content_encoding=encoding)
    delivery.delivery_info = {"routing_key": batch.queue}
    delivery.accept = {"application/json"}
    request = PoolRequest(delivery, app=celery_app, hostname=WORKER)
    request.job = JOBS.get(batch.id)
    request.worker_pid = os.getpid()
    request.time_start = time.time()
    return request


def work(batch, worker=WORKER):
    """Claim a batch, and execute it as a pool process does."""
    return executor.execute(batch.messages, worker)


@contextmanager
def in_pool(*busy):
    with (
        mock.patch.object(state, "reserved_requests", {*busy}),
        mock.patch.object(intake, "placed", dict.fromkeys(busy, 0.0)),
    ):
        yield


def renew(request):
    """Renew the lease of the run in a pool process, as the worker does."""
    with in_pool(request):
        heartbeat.beat(WORKER)


@contextmanager
def partly_executed(batch, position, lines=()):
    """Return an execution that has claimed the batch and reached a position, with outcomes that it has not recorded."""
    job = JOBS[batch.id] = executor.claim_job(batch.messages, WORKER)
    started_execution = execution.Execution(job, WORKER, executor.record_for(WORKER))
    start_by = job.answered_at + messages.START_TIMEOUT.total_seconds()
    started_execution.page.open(job.id, start_by)
    for number, outcome in lines:
        assert started_execution.page.add(EndedRun(number, job.claim.at, job.claim.at, outcome))
    if position >= 0:
        started_execution.page.set_next(position, start_by)
        started_execution.page.begin(position, job.claim.at)
    yield started_execution
    started_execution.page.close()


def requeue(started_execution, first):
    job = started_execution.job
    attempts.requeue_unstarted(job.claim_id, job.references[first:], may_be_slow=True)


def write_queued():
    """Execute the deferred writes now."""
    while not write_queue._writes.empty():
        write_queue._writes.get()()


@pytest.mark.real_clock
def test_each_run_of_a_batch_has_its_own_result_and_times(batched):
    batch = batched({}, {"seconds": 0.02}, {})
    work(batch)
    runs = reread(batch)
    assert [run.result for run in runs] == [str(run.id) for run in runs]
    assert {(run.state, run.worker, run.attempt) for run in runs} == {(RunState.SUCCEEDED, WORKER, 1)}
    timestamps = [
        (run.fired_at, run.published_at, run.started_at, run.finished_at, run.attempt_started_at) for run in runs
    ]
    assert all(list(each[:4]) == sorted(each[:4]) and each[4] == each[2] for each in timestamps)
    assert timestamps[1][3] <= timestamps[2][2]
    assert timestamps[1][3] - timestamps[1][2] >= timedelta(seconds=0.02)


def test_a_failed_run_does_not_affect_the_others(batched):
    batch = batched({}, {"behaviour": "fail"}, {})
    work(batch)
    first, failed, last = reread(batch)
    assert (first.state, failed.state, last.state) == ("succeeded", "failed", "succeeded")
    assert (failed.reason, failed.error["type"], failed.error["message"]) == ("error", "ValueError", str(failed.id))
    assert failed.started_at is not None


def test_a_failed_run_is_retried_by_itself(batched, postbox):
    batch = batched({"behaviour": "fail"}, {}, retry={"max_attempts": 2, **NO_BACKOFF})
    work(batch)
    assert states(batch) == ["retrying", "succeeded"]
    with db.transaction() as session:
        [again] = outbox.reserve_retries(session)
    assert again.reference.attempt == 2
    assert (
        batching.combine([again] * 50, batching.Throughput(durations={"test.each": 0.001}, processes={}))
        == [again] * 50
    )


def test_a_batch_that_is_delivered_twice_is_executed_once(batched):
    batch = batched({}, {})
    work(batch)
    before = [run.finished_at for run in reread(batch)]
    assert work(batch, "other@h") is None
    assert [run.finished_at for run in reread(batch)] == before


def test_a_cancelled_run_is_not_executed(batched):
    batch = batched({}, {"behaviour": "fail"}, {})
    with db.transaction() as session:
        cancelling.cancel(session, db.now(session), batch.messages[1].id)
    work(batch)
    assert states(batch) == ["succeeded", "cancelled", "succeeded"]


def test_only_the_run_that_exceeds_its_time_limit_fails(batched, monkeypatch):
    monkeypatch.setattr(messages, "START_TIMEOUT", timedelta(minutes=1))
    batch = batched({}, {"seconds": 30}, {}, timeout=timedelta(seconds=1))
    started_at = time.monotonic()
    work(batch)
    assert time.monotonic() - started_at < 20
    assert states(batch) == ["succeeded", "failed", "pending"]  # the interrupted process starts no further run
    assert reread(batch)[1].reason == Reason.TIMEOUT


@pytest.mark.real_clock
def test_runs_that_cannot_start_in_time_are_requeued_and_sent_again(batched, postbox):
    batch = batched({"seconds": 2.1}, {}, {})
    work(batch)
    assert states(batch) == ["succeeded", "pending", "pending"]
    assert {run.attempt for run in reread(batch)} == {1}
    with db.transaction() as session:
        session.execute(update(Run).values(published_at=Run.published_at - outbox.SEND_TIMEOUT))
        again = outbox.reserve_pending(session)
    assert sorted(message.id for message in again) == sorted(message.id for message in batch.messages[1:])
    work(Batch.of(again))
    assert states(batch) == ["succeeded"] * 3


def test_outcomes_that_do_not_fit_into_the_page_are_recorded_immediately(batched):
    batch = batched(*[{"behaviour": "large"}] * 5)
    work(batch)
    assert [len(run.result) for run in reread(batch)] == [60_000] * 5


def test_if_a_pool_process_is_killed_only_its_current_run_is_lost(batched):
    batch = batched({}, {}, {}, {}, {})
    error = {"type": "E", "message": "kept too", "traceback": None}
    outcomes = [(0, Outcome(result='"kept"')), (1, Outcome(reason=Reason.ERROR, error=error))]
    with partly_executed(batch, 2, outcomes):
        request(batch)._record(Reason.LOST, attempts.LOST_ERROR)
    write_queued()  # after the page was closed, because its content was read before
    first, second, killed, *others = reread(batch)
    assert (first.state, first.result) == ("succeeded", "kept")
    assert (second.state, second.error["message"]) == ("failed", "kept too")
    assert (killed.state, killed.reason) == ("retrying", "lost")
    assert killed.started_at is not None
    assert [run.state for run in others] == ["pending", "pending"]


@pytest.fixture
def scaler(monkeypatch):
    """The autoscaler of a worker with one process, on a machine with eight processors."""
    monkeypatch.setattr(sizing.machine, "processors", lambda: 8)
    monkeypatch.setattr(sizing.machine, "spare_memory", lambda: 100 * sizing.NEW_PROCESS_MEMORY)
    worker = SimpleNamespace(options={"max_processes": None})
    return autoscaler.Autoscaler(SimpleNamespace(num_processes=1), sizing.BASE_PROCESSES, worker=worker)


@pytest.mark.parametrize(("step", "room"), [("starting", 0), ("calling", 1), ("recording", 0)])
def test_the_pool_grows_only_for_a_process_that_waits_in_its_target(batched, scaler, step, room):
    batch = batched({})
    outcomes = [(0, Outcome(result="1"))] if step == "recording" else []
    with partly_executed(batch, -1 if step == "starting" else 0, outcomes), in_pool(request(batch)):
        assert scaler._room() == room


@pytest.mark.parametrize(("age", "affordable"), [(2, 100), (sizing.MAX_START_TIME + 1, 101)])
def test_memory_is_kept_for_a_new_process_while_it_computes(batched, scaler, monkeypatch, age, affordable):
    monkeypatch.setattr(intake, "bounds", None)
    monkeypatch.setattr(sizing.machine, "usable_descriptors", lambda: 60_000)
    monkeypatch.setattr(sizing.machine, "spare_processes", lambda: 60_000)
    batch = batched({})
    with partly_executed(batch, 0), in_pool(request(batch)):
        scaler.forked_at = {os.getpid(): 0}
        scaler._measure(age)
    assert intake.bounds.affordable == affordable


@pytest.mark.parametrize(("seconds", "is_short"), [(0.1, True), (25.0, False)])
def test_the_last_run_of_a_target_decides_whether_the_pool_counts_it_as_short(scaler, monkeypatch, seconds, is_short):
    monkeypatch.setattr(intake, "bounds", None)
    monkeypatch.setattr(durations, "short_targets", set())
    durations.add("report", 100, 10.0, 10.0)
    durations.add("report", 1, seconds, seconds)
    durations.collect()
    scaler._measure(0)
    assert ("report" in intake.bounds.short_targets) == is_short


@pytest.mark.parametrize(("process_state", "all_start"), [("S", True), ("R", False)], ids=["sleeping", "running"])
def test_a_backlog_starts_at_once_only_if_its_target_is_io_bound(
    batched, scaler, monkeypatch, tmp_path, process_state, all_start
):
    thread = tmp_path / str(os.getpid()) / "task" / "1"
    thread.mkdir(parents=True)
    (thread / "stat").write_text(f"1 (python) {process_state}")
    monkeypatch.setattr(loads, "PROCESSES", tmp_path)
    monkeypatch.setattr(sizing.machine, "usable_descriptors", lambda: 60_000)
    monkeypatch.setattr(sizing.machine, "spare_processes", lambda: 60_000)
    monkeypatch.setattr(intake, "bounds", None)
    monkeypatch.setattr(intake, "reserved", [])
    monkeypatch.setattr(intake, "count_processes", lambda: 40)
    batch = batched({})
    line = request(batch).keys[0].line
    with partly_executed(batch, 0), in_pool(request(batch)):
        scaler._measure(0)
        reserved = intake.reserve({line: 30})
    assert (len(reserved) == 30) is all_start


@pytest.mark.real_clock
def test_the_processor_time_of_a_batch_leaves_out_its_sleep(batched):
    assert 0 < work(batched({"seconds": 0.5})).processor_seconds < 0.5


@pytest.mark.real_clock
def test_the_duration_of_a_batch_leaves_out_the_wait_for_a_processor(batched, monkeypatch):
    monkeypatch.setattr(execution.machine, "processor_wait", time.monotonic)  # it has waited all the time
    assert work(batched({"seconds": 0.2})).seconds < 0.1


@pytest.mark.slow
@pytest.mark.real_clock
def test_a_starved_process_starts_all_runs_of_its_batch_although_they_take_longer_together(batched, monkeypatch):
    monkeypatch.setattr(execution.machine, "processor_wait", time.monotonic)
    monkeypatch.setattr(messages, "HARD_LIMIT_GRACE", timedelta(minutes=1))
    assert work(batched(*[{"seconds": 0.3}] * 9)).runs == 9


@pytest.mark.slow
@pytest.mark.real_clock
def test_runs_behind_others_that_sleep_for_over_two_seconds_together_are_requeued(batched):
    batch = batched(*[{"seconds": 0.8}] * 9)
    assert work(batch).runs < 9
    assert states(batch)[-1] == "pending"


def test_a_hook_that_fails_does_not_hide_that_the_time_limit_was_exceeded(batched, monkeypatch):
    def on_failure(*_):
        raise LookupError

    monkeypatch.setattr(each, "on_failure", on_failure)
    monkeypatch.setattr(os, "kill", lambda *_: None)  # the pool process is this one
    batch = batched({})
    with partly_executed(batch, 0), pytest.raises(LookupError):
        request(batch).on_timeout(soft=False, timeout=6)
    write_queued()
    assert [(run.state, run.reason) for run in reread(batch)] == [("failed", "timeout")]


def test_the_soft_time_limit_of_a_worker_leaves_the_record_to_the_target(batched):
    batch = batched({})
    with partly_executed(batch, 0):
        request(batch).on_timeout(soft=True, timeout=1)
        write_queued()
    assert states(batch) == ["running"]


def test_while_a_run_hangs_its_heartbeat_is_renewed_and_the_other_runs_are_requeued(batched, monkeypatch):
    monkeypatch.setattr(messages, "START_TIMEOUT", timedelta(seconds=-1))  # as if the batch had been claimed long ago
    batch = batched({}, {}, {})
    with partly_executed(batch, 1, [(0, Outcome(result="1"))]) as started_execution:
        looking = request(batch)
        renew(looking)
        looking.requeue_behind_slow_run()
        [reference] = requests.current_runs([looking])
        assert reference == batch.messages[1].reference
        assert states(batch) == ["succeeded", "running", "pending"]
        assert reread(batch)[1].started_at is not None
        # When the process continues, its outcomes were already recorded, and the next runs no longer belong to it.
        assert started_execution.run() == 0
    assert states(batch) == ["succeeded", "running", "pending"]


def test_a_run_that_a_pool_process_was_about_to_start_counts_as_not_started(batched, monkeypatch):
    monkeypatch.setattr(messages, "START_TIMEOUT", timedelta(seconds=-1))
    batch = batched({}, {}, {})
    with partly_executed(batch, 0) as started_execution:
        # there was no time for the second run, although the page names it as the next one
        assert started_execution.run() == 0
        looking = request(batch)
        looking.requeue_behind_slow_run()
        assert requests.current_runs([looking]) == {}
        assert {run.attempt_started_at for run in reread(batch)} == {None}
        requeue(started_execution, 1)
    assert states(batch) == ["running", "pending", "pending"]


def test_if_a_pool_process_dies_before_it_starts_a_run_no_run_fails(batched):
    batch = batched({}, {}, {})
    with partly_executed(batch, 0, [(0, Outcome(result="1"))]) as started_execution:
        started_execution.page.set_next(1, math.inf)
        request(batch)._record(Reason.LOST, attempts.LOST_ERROR)
    write_queued()
    assert states(batch) == ["succeeded", "pending", "pending"]


def test_a_target_that_calls_exit_fails_and_the_process_continues(batched):
    batch = batched({}, {"behaviour": "exit"}, {})
    work(batch)
    assert states(batch) == ["succeeded", "failed", "succeeded"]
    assert reread(batch)[1].error["type"] == "SystemExit"


def test_a_requeued_run_that_another_worker_has_claimed_is_not_requeued_again(batched):
    batch = batched({}, {})
    with partly_executed(batch, 0) as started_execution:
        requeue(started_execution, 1)
        again = Batch.of(batch.messages[1:])
        with partly_executed(again, 0):
            requeue(started_execution, 1)
            assert states(batch) == ["running", "running"]


def test_the_sweep_takes_requeued_runs_one_by_one(batched):
    batch = batched({}, {})
    with partly_executed(batch, 0) as started_execution:
        requeue(started_execution, 1)
        assert [(message.id, message.is_batchable) for message in sweep_all()] == [(batch.messages[1].id, False)]


def test_runs_whose_process_has_died_may_share_a_process_again(batched):
    batch = batched({}, {}, {})
    with partly_executed(batch, 0):
        request(batch)._record(Reason.LOST, attempts.LOST_ERROR)
    write_queued()
    assert [message.is_batchable for message in sweep_all()] == [True, True]


@pytest.mark.parametrize(("was_rescued", "started"), [(False, 2), (True, 0)])
def test_a_batch_that_reaches_its_process_late_starts_unless_its_worker_has_lost_it(batched, was_rescued, started):
    job = executor.claim_job(batched({}, {}).messages, WORKER)
    if was_rescued:
        with db.transaction() as session:
            executor.pass_time(session, MIN_LEASE * 20)
            assert executor.rescue(session) == (2, 0)
    late = job._replace(answered_at=job.answered_at - 60)
    assert execution.execute(late, WORKER, executor.record_for(WORKER)).runs == started


def test_a_run_of_a_dead_worker_is_repeated_if_it_may_not_have_started_even_with_one_allowed_attempt(batched):
    batch = batched({}, {}, retry={"max_attempts": 1, **NO_BACKOFF})
    with partly_executed(batch, 0):
        renew(request(batch))  # now the first run counts as started
    with db.transaction() as session:
        session.execute(update(Task).values(max_lost=0))  # only now, because such runs are not claimed in a batch
        executor.pass_time(session, MIN_LEASE * 20)
        assert executor.rescue(session) == (1, 1)
    assert states(batch) == ["failed", "retrying"]
    assert work(batch) is None  # the results of the old attempt are ignored


def test_the_result_of_a_superseded_attempt_is_ignored(batched):
    batch = batched({}, {})
    with partly_executed(batch, 1) as started_execution:
        with db.transaction() as session:
            session.execute(update(Run).where(Run.id == batch.messages[0].id).values(attempt=2))
        timestamps = started_execution.job.claim.at, started_execution.job.claim.at
        started_execution.ended = [
            EndedAttempt(message, *timestamps, Outcome(result="1")) for message in batch.messages
        ]
        started_execution.record(waits=True)
    assert states(batch) == ["running", "succeeded"]


def test_a_page_that_changes_while_it_is_read_is_read_again(batched):
    batch = batched({}, {})
    with partly_executed(batch, 1, [(0, Outcome(result="1"))]) as started_execution:
        assert len(batch_progress.read(JOBS[batch.id].id, os.getpid()).ended_runs) == 1
        started_execution.page.clear()
        assert batch_progress.read(JOBS[batch.id].id, os.getpid()).ended_runs == []
    assert batch_progress.read(JOBS[batch.id].id, os.getpid()) is None


def test_runs_of_a_target_that_is_not_batchable_are_sent_one_by_one(monkeypatch, database):
    monkeypatch.setattr(each, "batchable", False, raising=False)
    announcements.announce_targets([each])
    batching._Cached.last = (batching._Cached.last[0], 0.0)
    assert "test.each" not in batching.throughput().durations
    monkeypatch.setattr(each, "batchable", True)
    announcements.announce_targets([each])
    batching._Cached.last = (batching._Cached.last[0], 0.0)
    assert batching.throughput().durations["test.each"] == batching.UNKNOWN_DURATION


@pytest.mark.real_clock
def test_a_run_that_expires_behind_another_run_of_its_batch_does_not_start(batched, frozen_clock):
    batch = batched({"seconds": 1.1}, {}, expires=timedelta(seconds=1))
    assert work(batch).runs <= 1
    assert (reread(batch)[1].state, reread(batch)[1].started_at) == (RunState.PENDING, None)
