"""An event loop gets the runs of a burst before their slot, prepares them, and claims them after the commit."""

import asyncio
import json
from dataclasses import asdict
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import update
from support import early_bursts, event_loops
from support.early_bursts import MIN_TASKS
from support.event_loops import WORKER, deliver, ended
from support.stores import poll

from app import db
from app.broker import envelopes, notices
from app.dispatch import batching, early_firing
from app.dispatch.places import LoopPlaces
from app.messages import InvalidReference
from app.models import Run
from app.outgoing import early_connections
from app.runs import attempts
from app.tasks import lifecycle
from workers.event_loop import upcoming
from workers.event_loop.claimer import Claimer
from workers.event_loop.demand import Demand, Turn

pytestmark = pytest.mark.real_clock

bursts, loops = early_bursts.bursts, event_loops.loops


@pytest.fixture
def send_early(bursts, postbox, receiver, configure, monkeypatch):
    """Return a function that lets the beat send calls early, and returns their only message."""
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    pace = batching.Throughput(durations={}, processes={}, asynchronous=frozenset({"http.request"}))
    monkeypatch.setattr(batching, "throughput", lambda: pace)

    def call(body="first", **changed):
        kwargs = {"url": f"http://127.0.0.1:{receiver.server_address[1]}/{{{{run}}}}", "method": "POST", "body": body}
        bursts.create(2 * MIN_TASKS - 1, target="http.request", kwargs=kwargs, **changed)
        bursts.look_ahead()
        [batch] = postbox.outgoings
        return batch

    return call


def read(batch):
    (args, kwargs, _), headers = json.loads(json.dumps(envelopes.envelope(batch, "beat")))
    return notices.read(headers, batch.queue, args, kwargs), notices.read_uncommitted(headers, args)


def edit(bursts, message, body):
    with db.transaction() as session:
        lifecycle.change(session, bursts.now, message.reference.task, {"kwargs": message.kwargs | {"body": body}})


def is_awaiting(loops):
    return loops.has_demand and not loops.count


def test_upcoming_calls_are_sent_once_and_only_after_the_commit(bursts, loops, send_early, receiver, postbox):
    batch = send_early()
    deliver(loops, batch)
    deliver(loops, batch)
    assert (is_awaiting(loops), receiver.seen) == (True, [])
    bursts.commit()
    assert {run.state for run in ended(postbox.runs, within=60)} == {"succeeded"}
    assert sorted(path for path, _, _ in receiver.seen) == sorted(f"/{each.id}" for each in batch.messages)
    assert postbox.outgoings == [batch]
    poll(lambda: not loops.is_busy, within=60)


@pytest.mark.thorough
def test_a_worker_that_drains_does_not_wait_for_upcoming_runs(bursts, loops, send_early):
    deliver(loops, send_early())
    loops.drain()
    poll(lambda: not loops.has_demand, within=60)
    assert bursts.beat.forerunner.parts


def test_a_preview_equals_the_message_of_the_claim(bursts, send_early):
    keys, uncommitted = read(send_early(name=None, priority=7, expires=timedelta(minutes=1)))
    previewed = attempts.preview(keys, uncommitted.tasks, 10**6)
    bursts.commit()
    claimed = attempts.claim(keys, WORKER, uuid4()).runs
    assert previewed == list(claimed.values())
    assert [asdict(each.reference) for each in previewed] == [asdict(each.reference) for each in claimed.values()]
    assert attempts.preview(keys, uncommitted.tasks, 10**6) == []


@pytest.mark.thorough
def test_a_preview_is_bounded_in_bytes(send_early):
    keys, uncommitted = read(send_early(body="x" * 1000))
    assert [each.id for each in attempts.preview(keys, uncommitted.tasks, 2500)] == [key.run for key in keys[:2]]


@pytest.mark.thorough
def test_a_message_cannot_give_a_run_the_arguments_of_another_task(send_early):
    keys, (_, (first, second, *others)) = read(send_early())
    assert [each.id for each in attempts.preview(keys, [second, first, *others], 10**6)] == [
        key.run for key in keys[2:]
    ]


@pytest.mark.thorough
def test_an_early_message_with_too_few_tasks_is_refused(send_early):
    (args, _, _), headers = envelopes.envelope(send_early(), "beat")
    args[0]["tasks"].pop()
    with pytest.raises(InvalidReference):
        notices.read_uncommitted(headers, args)


@pytest.mark.thorough
def test_a_transaction_of_another_server_never_counts_as_committed(send_early):
    own = send_early().transaction
    assert early_firing.find_ended([own, own + 10**9])[1] == {}


def serve(batch, then):
    """Give a message to the parts of an event loop, and call `then` once it is read. Return the runs that may start."""

    async def until(condition):
        async with asyncio.timeout(60):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async def call():
        demand = Demand(LoopPlaces(100, lambda *_: 100, lambda _: None))
        runs = upcoming.Upcoming(demand, lambda: None)
        runs.add(*read(batch))
        await until(lambda: not runs.reading)
        assert not demand
        then()
        await until(lambda: not runs.awaited)
        turn = demand.next_turn(0.0)
        claimed = Claimer(WORKER, lambda **_: None, runs.prepared).claim(turn) if turn else []
        runs.reader.shutdown()
        return {each.message.id: (each.message.kwargs["body"], runs.take_call(each.message)) for each in claimed}

    return asyncio.run(call())


def test_a_call_that_was_prepared_before_an_edit_is_not_used(bursts, send_early):
    batch = send_early()
    edited, *others = batch.messages
    started = serve(batch, lambda: (bursts.commit(), edit(bursts, edited, "second")))
    assert started.pop(edited.id) == ("second", None)
    assert {run: call.request.content for run, (_, call) in started.items()} == {each.id: b"first" for each in others}


@pytest.mark.thorough
def test_the_runs_of_a_part_that_gave_way_are_dropped(bursts, send_early):
    batch = send_early()

    def fire_at_the_slot():
        edit(bursts, batch.messages[0], "second")
        bursts.commit()
        bursts.beat.tick()

    assert serve(batch, fire_at_the_slot) == {}
    assert len(bursts.runs()) == len(batch.messages)


@pytest.mark.parametrize("has_other_target", [False, True])
def test_a_prepared_message_serves_no_other_attempt_and_no_other_target(bursts, send_early, has_other_target):
    batch = send_early()
    (key, *_), uncommitted = read(batch)
    if has_other_target:
        with db.transaction() as session:
            lifecycle.change(session, bursts.now, uncommitted.tasks[0], {"target": "debug.echo", "kwargs": {}})
    [message] = attempts.preview([key], uncommitted.tasks[:1], 10**6)
    bursts.commit()
    bursts.beat.tick()
    if has_other_target:
        later = key._replace(line=key.line._replace(target="debug.echo", resource=""))
    else:
        later = key._replace(attempt=2)
        with db.transaction() as session:
            session.execute(update(Run).values(attempt=2))
    claimer = Claimer(WORKER, lambda **_: None, {key.run: upcoming.Prepared(key, message, None)})
    [claimed] = claimer.claim(Turn([later], {}, {later.line: []}, {}))
    assert (claimed.message.target, claimed.message.reference.attempt) == (later.line.target, later.attempt)


@pytest.mark.thorough
@pytest.mark.parametrize(("gives_way", "can_connect"), [(False, True), (True, True), (False, False)])
def test_connections_need_the_probe_and_runs_that_are_still_coming(
    bursts, send_early, monkeypatch, gives_way, can_connect
):
    batch, planned = send_early(), []

    async def probe():
        return can_connect

    async def provide(needs, *_, **__):
        planned.extend(each.calls for each in needs)

    async def connect():
        runs = upcoming.Upcoming(Demand(LoopPlaces(100, lambda *_: 100, lambda _: None)), lambda: None)
        keys, uncommitted = read(batch)
        await runs._prepare(keys, uncommitted.tasks)
        if gives_way:
            edit(bursts, batch.messages[0], "second")
        await runs._connect({uncommitted.transaction: keys}, 0.0)
        runs.reader.shutdown()

    monkeypatch.setattr(early_connections, "provide", provide)
    monkeypatch.setattr(early_connections, "probe", probe)
    asyncio.run(connect())
    assert planned == ([len(batch.messages)] if can_connect and not gives_way else [])


@pytest.mark.thorough
def test_runs_beyond_the_bound_start_unprepared(bursts, send_early, monkeypatch):
    monkeypatch.setattr(upcoming, "MAX_RUNS", 1)
    batch = send_early()
    assert serve(batch, bursts.commit) == {each.id: ("first", None) for each in batch.messages}
