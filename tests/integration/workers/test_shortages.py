"""If the system has no process, thread or descriptor for a run, the run waits and does not fail."""

import errno
import os
import threading
import time

import pytest
from sqlalchemy import select
from support.event_loops import ended, loops, read, start  # noqa: F401 - fixtures
from support.run_rows import RETRY
from support.stores import poll

from app import db, machine
from app.broker.celery_app import celery_app
from app.models import Attempt
from workers.event_loop import resources, wire
from workers.targets import shell

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.real_clock]

AT_MOST_ONCE = RETRY | {"max_attempts": 1, "max_lost": 0}


@celery_app.task(name="test.short", threaded=True)
def in_thread():
    return 1


def refuse_pipes(monkeypatch):
    pipe, tests = os.pipe, os.getpid()

    def refuse():
        if os.getpid() != tests:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return pipe()

    monkeypatch.setattr(os, "pipe", refuse)


def refuse_threads(monkeypatch):
    start_thread = threading.Thread.start

    def refuse(thread):
        if thread.name == "run":
            raise RuntimeError("can't start new thread")
        start_thread(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refuse", "target", "kwargs"),
    [(refuse_pipes, shell.run.name, {"argv": ["true"]}), (refuse_threads, in_thread.name, {})],
)
def test_a_run_that_cannot_start_is_requeued_even_if_it_must_run_at_most_once(
    start, monkeypatch, refuse, target, kwargs
):
    refuse(monkeypatch)
    [run_id] = start(kwargs, target=target, retry=AT_MOST_ONCE)
    poll(lambda: read(run_id).state in {"retrying", "failed"})
    with db.transaction() as session:
        assert (read(run_id).state, session.scalars(select(Attempt.outcome)).all()) == ("retrying", ["requeued"])


def test_if_the_worker_cannot_fork_the_run_stays_unclaimed_until_it_can(start, monkeypatch):
    def refuse():
        raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    with monkeypatch.context() as patched:
        patched.setattr(os, "fork", refuse)
        [run_id] = start({}, target=in_thread.name)
        assert read(run_id).state == "queued"
    poll(lambda: read(run_id).state == "succeeded")


def test_after_a_shortage_a_resource_keeps_its_number_of_runs_for_a_while(monkeypatch):
    monkeypatch.setattr(resources, "_shortages", {})
    now = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: now)
    resources.note_shortage(shell.run.name, running=3)
    assert [resources.room(shell.run.name, [0.0] * running, None) for running in (1, 3)] == [2, 0]
    now += resources.PROBE_INTERVAL + 1
    assert resources.room(shell.run.name, [0.0] * 3, None) == 1


def test_a_process_has_only_as_many_places_as_its_descriptors_permit(monkeypatch):
    monkeypatch.setattr(machine, "usable_descriptors", lambda: 800)
    assert [resources.places(kind) for kind in (wire.Kind.ASYNC, wire.Kind.COMMANDS)] == [400, 100]
