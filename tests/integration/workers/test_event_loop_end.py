"""Asynchronous runs whose process is stopped or killed."""

import pytest
from support.event_loops import ended, loops, read, start  # noqa: F401 - fixtures
from support.stores import poll

pytestmark = pytest.mark.usefixtures("database")


def test_a_cold_shutdown_requeues_at_once_and_replaces_nothing(start, loops):
    [run_id] = start({"seconds": 30})
    poll(lambda: read(run_id).state == "running")
    before = loops.processes[0]
    loops.stop()
    assert read(run_id).state == "retrying"
    before.process.join()
    assert loops.processes == [before]


def test_a_killed_event_loop_process_is_replaced_and_its_runs_are_requeued(start, loops):
    ids = start(*[{"seconds": 30}] * 20)
    poll(lambda: all(read(run_id).state == "running" for run_id in ids))
    before = loops.processes[0]
    before.kill()
    poll(lambda: all(read(run_id).state == "retrying" for run_id in ids))
    poll(lambda: loops.processes[0] is not before)
    [run] = ended(start({}))
    assert run.state == "succeeded"


def test_a_stopping_worker_requeues_what_does_not_end_within_the_grace_period(start, loops, configure):
    short, long = start({"seconds": 0.2}, {"seconds": 30})
    poll(lambda: read(long).state == "running")
    configure(PUNCTUAL_SHUTDOWN_GRACE="3")  # enough for the short run on a busy machine
    loops.drain()
    loops.stop()
    assert read(short).state == "succeeded"
    assert read(long).state == "retrying"
