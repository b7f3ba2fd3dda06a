"""Asynchronous runs whose process is stopped or killed."""

import asyncio
import time
from datetime import timedelta

import pytest
from support.event_loops import ended, loops, read, start  # noqa: F401 - fixtures
from support.stores import poll

from app.broker.celery_app import celery_app
from workers.event_loop.parent import pool
from workers.event_loop.wire import Kind

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.real_clock]


def wait_for_starts(loops, count):
    """Wait for the report of the process. A run is `running` a moment earlier, but a kill would then undo its claim."""
    poll(lambda: loops.processes[0].count == count)


def test_a_cold_shutdown_requeues_at_once_and_replaces_nothing(start, loops):
    [run_id] = start({"seconds": 30})
    wait_for_starts(loops, 1)
    before = loops.processes[0]
    loops.stop()
    assert read(run_id).state == "retrying"
    before.process.join()
    assert loops.processes == [before]


def test_a_killed_event_loop_process_is_replaced_and_its_runs_are_requeued(start, loops):
    ids = start(*[{"seconds": 30}] * 20)
    wait_for_starts(loops, len(ids))
    before = loops.processes[0]
    before.kill()
    poll(lambda: all(read(run_id).state == "retrying" for run_id in ids))
    poll(lambda: loops.processes[0] is not before)
    [run] = ended(start({}))
    assert run.state == "succeeded"


@pytest.mark.slow
def test_a_stopping_worker_requeues_what_does_not_end_within_the_grace_period(start, loops, configure):
    short, long = start({"seconds": 0.2}, {"seconds": 30})
    poll(lambda: read(long).state == "running")
    configure(PUNCTUAL_SHUTDOWN_GRACE="3")  # enough for the short run on a busy machine
    loops.begin_to_stop()
    loops.stop()
    assert read(short).state == "succeeded"
    assert read(long).state == "retrying"


@celery_app.task(name="test.leaves")
async def leave_behind(kind):
    if kind == "thread":
        await asyncio.to_thread(time.sleep, 300)
    await (await asyncio.create_subprocess_exec("sleep", "300")).wait()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["thread", "program"])
def test_a_process_is_replaced_if_a_timeout_has_left_a_thread_or_has_ended_a_program(start, loops, kind):
    [before] = loops.processes
    ended(start({"kind": kind}, target=leave_behind.name, timeout=timedelta(seconds=3)))
    poll(lambda: len(loops.processes) == 1 and loops.processes != [before])
    assert ended(start({}))[0].state == "succeeded"


@pytest.mark.slow
def test_spent_processes_that_wait_for_long_runs_do_not_pile_up(start, loops, monkeypatch):
    monkeypatch.setitem(pool.MAX_SPENT, Kind.ASYNC, 1)
    for _ in range(3):
        poll(lambda: loops.usable(Kind.ASYNC))
        [long] = start({"seconds": 300})
        ended(start({"kind": "thread"}, target=leave_behind.name, timeout=timedelta(seconds=1)))
        poll(lambda: loops.processes[0].is_spent)  # until then, it would get the next runs and might drop them
        assert read(long).state == "running"
    assert [each.is_spent for each in loops.processes] == [True, False]
