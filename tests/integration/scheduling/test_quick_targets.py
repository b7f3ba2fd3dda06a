"""Batches of runs of quick targets. Workers report the durations."""

from datetime import timedelta

import pytest
from sqlalchemy import select, update
from support import executor
from support.firing import fire

from app import db
from app.dispatch import batching, sweep
from app.enums import NodeKind, RunState
from app.messages import Batch
from app.models import Node, Run, Target
from app.monitoring import nodes
from app.tasks import lifecycle
from workers.pool import durations, jobs
from workers.targets import debug  # noqa: F401 - registers debug.echo

pytestmark = pytest.mark.usefixtures("database")


def forget_throughput():
    """Make the next call read the durations from the database again."""
    batching._Cached.last = (batching._Cached.last[0], 0.0)


def test_the_duration_of_a_target_grows_immediately_and_shrinks_slowly():
    def known():
        forget_throughput()
        return batching.throughput().durations["debug.echo"]

    for seconds, expected in [(0.001, 0.001), (0.1, 0.1), (0.001, 0.0901), (0.5, 0.5)]:
        durations.store({"debug.echo": durations.Mean(seconds)})
        assert known() == pytest.approx(expected)


def test_durations_of_calls_are_averaged_until_the_next_heartbeat():
    durations.collect()
    for target, runs, seconds in [("debug.echo", 3, 0.2), ("debug.echo", 1, 0.2), ("test.each", 1, 0.3)]:
        durations.add(target, runs, seconds, 0.1 if target == "debug.echo" else None)
    assert durations.collect() == {"debug.echo": pytest.approx((0.1, 0.05, 0.5)), "test.each": (0.3, None, None)}
    assert durations.collect() == {}


def test_event_loops_of_a_queue_are_remembered_while_its_worker_is_out_of_contact():
    def announced(event_loops, age):
        details = {"queues": ["default"], "processes": 1, "event_loops": event_loops}
        with db.transaction() as session:
            nodes.announce(session, NodeKind.WORKER, "w", timedelta(0), details)
            session.execute(update(Node).values(seen_at=Node.seen_at - timedelta(seconds=age)))
        forget_throughput()
        return batching.throughput().event_loops["default"]

    assert announced(event_loops=2, age=0)
    assert announced(event_loops=2, age=30)
    assert not announced(event_loops=0, age=0)


def fire_burst(fields, postbox, count):
    """Fire this number of tasks of a target that is known to be quick."""
    with db.transaction() as session:
        session.execute(update(Target).values(duration=timedelta(milliseconds=1)))
        db.set_time_limit(session, db.BULK_LIMIT)
        tasks = lifecycle.create_many(
            session, db.now(session), [fields(schedule={"type": "now"}) for _ in range(count)]
        )
    forget_throughput()
    fire(postbox.publish, [task.id for task in tasks])


def test_a_burst_of_a_quick_target_is_sent_in_batches(fields, postbox):
    fire_burst(fields, postbox, 100)
    assert {type(outgoing) for outgoing in postbox.outgoings} == {Batch}
    with db.transaction() as session:
        assert set(session.scalars(select(Run.state))) == {RunState.QUEUED}
    for outgoing in postbox.outgoings:
        executor.execute(outgoing.messages)
    with db.transaction() as session:
        assert set(session.scalars(select(Run.state))) == {RunState.SUCCEEDED}


def test_the_sweep_takes_lost_runs_in_batches(fields, postbox):
    fire_burst(fields, postbox, 250)
    [line] = sweep.Search().find_lines(["default"])
    pulled = jobs.Claimer("w@h").pull({line: sweep.Share(2, size=batching.max_size(line.duration.total_seconds()))})
    batches = [job.batch for job in pulled[line]]
    assert [len(batch.messages) for batch in batches] == [125, 125]
    assert {message.id for batch in batches for message in batch.messages} == set(postbox.runs)
