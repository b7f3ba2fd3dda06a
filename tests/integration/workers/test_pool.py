"""Celery's pool with real processes: idle processes exit on request, and no others do."""

import gc
import os
import signal
import time

import pytest
from celery.concurrency.prefork import TaskPool
from kombu.asynchronous import Hub, set_event_loop
from kombu.asynchronous.timer import Timer
from support.stores import poll

from workers.celery_internals import pool_internals

pytestmark = pytest.mark.real_clock


class Harness:
    """A pool and its event loop, which the tests run step by step."""

    def __init__(self, app, size):
        self.hub = Hub()
        set_event_loop(self.hub)
        self.pool = TaskPool(
            size, app=app, threads=False, putlocks=False, initargs=(app, "tests@here"), lost_worker_timeout=2
        )
        self.pool.start()
        self.pool.register_with_event_loop(self.hub)
        self.done, self.failed = [], []

    @property
    def inner(self):
        return self.pool._pool

    def apply(self, target, *args):
        self.pool.apply_async(target, args, callback=self.done.append, error_callback=self.failed.append)

    def turn(self, until, within=10.0):
        """Run the event loop until a condition is true."""

        def look():
            self.hub.call_soon(int)  # so that a turn does not wait for an event
            next(loop)
            return until()

        loop = self.hub.create_loop()
        poll(look, within, every=0.005)


@pytest.fixture
def harness(migrated):
    from app.broker.celery_app import celery_app  # noqa: PLC0415 - only after the environment stands

    harness = Harness(celery_app, 3)
    harness.turn(lambda: len(pool_internals.idle_processes(harness.inner)) == 3)
    yield harness
    harness.pool.terminate()
    harness.hub.close()
    set_event_loop(None)


def test_idle_processes_exit_on_request_and_others_can_start_in_their_place(harness):
    before = pool_internals.pids(harness.inner)
    assert pool_internals.end_idle(harness.inner, 2) == 2
    harness.turn(lambda: len(harness.inner._pool) == 1)
    assert pool_internals.pids(harness.inner) == before[:1]
    harness.pool.grow(2)
    harness.pool.maintain_pool()
    harness.turn(lambda: len(pool_internals.idle_processes(harness.inner)) == 3)
    assert len(harness.inner._queues) == 3  # the pipes of processes that exited are used again


@pytest.mark.slow
def test_a_process_is_replaced_later_if_the_system_refuses_the_fork(harness, monkeypatch):
    def refuse():
        refusals.append(1)
        raise BlockingIOError

    def has_three():
        harness.pool.maintain_pool()
        return len(pool_internals.idle_processes(harness.inner)) == 3

    refusals, [first, *_] = [], pool_internals.pids(harness.inner)
    pool_internals.survive_refused_forks(harness.inner)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fork", refuse)
        pool_internals.replace(harness.pool, first)
        harness.turn(lambda: not has_three() and len(refusals) > 1)
    harness.turn(has_three)
    assert first not in pool_internals.pids(harness.inner)


@pytest.mark.slow
def test_the_pool_grows_without_a_garbage_collection_for_each_fork(harness, monkeypatch):
    collections = []
    pool_internals.fork_without_collecting(harness.inner)
    monkeypatch.setattr(gc, "collect", lambda: collections.append(1))
    harness.pool.grow(2)
    harness.pool.maintain_pool()
    harness.turn(lambda: len(pool_internals.idle_processes(harness.inner)) == 5)
    assert collections == []


@pytest.mark.slow
def test_a_process_with_an_unacknowledged_job_is_not_asked_to_exit(harness):
    for n in range(3):
        harness.apply(time.sleep, 0.3 + n / 10)
    harness.turn(lambda: len(harness.inner._busy_workers) == 3)
    assert pool_internals.end_idle(harness.inner, 3) == 0
    harness.turn(lambda: len(harness.done) == 3)
    assert harness.failed == []


@pytest.mark.slow
def test_a_job_that_arrives_while_a_process_exits_goes_to_another_process(harness):
    pool_internals.end_idle(harness.inner, 2)
    for _ in range(20):
        harness.apply(os.getpid)
    harness.turn(lambda: len(harness.done) == 20)
    assert set(harness.done) == {harness.inner._pool[0].pid}
    assert harness.failed == []


@pytest.mark.slow
def test_the_request_to_exit_follows_a_job_that_was_written_before(harness):
    harness.apply(time.sleep, 0.5)
    harness.turn(lambda: harness.inner._busy_workers)
    [busy] = [process for process in harness.inner._pool if process.inqW_fd in harness.inner._busy_workers]
    busy.inq.put(None)
    harness.turn(lambda: len(harness.done) == 1)
    assert harness.failed == []


@pytest.mark.slow
def test_waiting_for_acknowledgements_includes_all_sent_jobs(harness):
    harness.apply(time.sleep, 0.5)
    harness.turn(lambda: harness.inner._busy_workers)
    pool_internals.wait_for_acknowledgements(harness.inner)
    [job] = harness.inner._cache.values()
    assert job.accepted()
    harness.turn(lambda: len(harness.done) == 1)


def test_waiting_for_acknowledgements_completes_a_partly_written_message(harness):
    harness.apply(len, "x" * 1_000_000)
    pids = pool_internals.pids(harness.inner)
    for pid in pids:  # a process that reads meanwhile could receive the whole message in one turn
        os.kill(pid, signal.SIGSTOP)
    try:
        harness.turn(lambda: harness.inner._active_writers)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    pool_internals.wait_for_acknowledgements(harness.inner)
    [job] = harness.inner._cache.values()
    assert job.accepted()
    harness.turn(lambda: harness.done == [1_000_000])


def test_expired_time_limits_are_deleted_and_the_others_keep_their_order():
    timer = Timer()
    due = []
    entries = [timer.call_at(time.monotonic() - 100 + n, due.append, (n,)) for n in range(50)]
    for number, entry in enumerate(entries):
        if number % 10:
            entry.cancel()
    pool_internals.delete_cancelled_timers(timer)
    assert len(timer.queue) == 5
    turns = iter(timer)
    for _ in range(10):
        _, entry = next(turns)
        if entry:
            timer.apply_entry(entry)
    assert due == [0, 10, 20, 30, 40]
