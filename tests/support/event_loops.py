"""Fixtures that execute runs in a real event loop process."""

import asyncio
import json
import sys
import threading
import time
from functools import cache

import pytest
from sqlalchemy import select

import punctual
from app import db
from app.broker import envelopes
from app.broker.celery_app import celery_app
from app.db import relay
from app.enums import Reason
from app.messages import Batch
from app.models import Run, Target
from app.runs import attempts
from app.tasks import lifecycle
from support.firing import find_lines, fire
from support.stores import poll
from workers import cancellation
from workers.event_loop import process
from workers.event_loop.parent import pool
from workers.event_loop.parent.pool import LoopPool
from workers.node import sweeper
from workers.targets import http  # noqa: F401 - registers the target

WORKER = "w@h"
serve_children = cache(relay.serve_children)


@celery_app.task(name="test.async", bind=True)
async def target(self, behaviour="return", seconds=0.0):
    """Behave as the arguments say."""
    if behaviour == "raise TimeoutError":
        raise TimeoutError("mine")
    if behaviour == "raise CancelledError":
        raise asyncio.CancelledError
    if behaviour == "exit":
        sys.exit(3)
    if behaviour == "raise KeyboardInterrupt":
        raise KeyboardInterrupt
    if behaviour == "block":
        time.sleep(seconds)  # noqa: ASYNC251 - the mistake that is tested
    if behaviour.endswith(" in a subtask"):
        await asyncio.gather(target.run(behaviour.removesuffix(" in a subtask"), seconds))
    if behaviour == "ignore cancellation":
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            try:
                await asyncio.sleep(seconds)
            except asyncio.CancelledError:
                continue
    await asyncio.sleep(seconds)
    return [self.request.id, punctual.current_run().id]


@pytest.fixture
def loops(configure, monkeypatch):
    """One event loop process, with heartbeats as its worker sends them."""
    configure(PUNCTUAL_ASYNC_RUNS_PER_HOST="5", PUNCTUAL_ASYNC_PROCESSES="1", PUNCTUAL_SHUTDOWN_GRACE="0.5")
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    monkeypatch.setitem(cancellation.STOP_TIMEOUT, Reason.TIMEOUT, 0.5)
    serve_children()
    monkeypatch.setattr(pool, "FIRST_HEARTBEAT_AFTER", 0.0)
    loop_pool = LoopPool()
    loop_pool.on_main_thread = lambda step: step()
    loop_pool.start(WORKER, process.main)
    ended = threading.Event()

    def beat():
        while not ended.wait(0.2):
            loop_pool.watch()
            if references := loop_pool.in_hand():
                loop_pool.interrupt(attempts.renew(WORKER, references))
            overdue = [line for line in find_lines() if line.first_sent_at < line.now - sweeper.OVERDUE_AFTER]
            loop_pool.offer(overdue)

    beating = threading.Thread(target=beat)
    beating.start()
    yield loop_pool
    ended.set()
    beating.join()
    loop_pool.begin_to_stop()
    loop_pool.stop()


def deliver(loops, batch):
    """Pass a message to the event loops, as the worker's consumer does."""
    body, headers = envelopes.envelope(batch, "beat")
    loops.submit(headers, batch.queue, json.dumps(body))


@pytest.fixture
def start(loops, fields, postbox):
    """Return a function that fires a task per given kwargs, hands the runs to the event loop, and returns their ids."""

    def call(*arguments, target="test.async", **changed):
        with db.transaction() as session:
            target_columns = {"queue": "default", "signature": "", "documentation": "", "last_seen_at": db.now(session)}
            session.merge(Target(name=target, **target_columns))
        with db.transaction() as session:
            db.set_time_limit(session, db.BULK_LIMIT)
            items = [fields(target=target, kwargs=kwargs, schedule={"type": "now"}, **changed) for kwargs in arguments]
            tasks = lifecycle.create_many(session, db.now(session), items)
        fire(postbox.publish, [task.id for task in tasks])
        order = {task.id: number for number, task in enumerate(tasks)}
        sent = [message for message in postbox.sent if message.reference.task in order]
        messages = sorted(sent, key=lambda message: order[message.reference.task])
        call.batch = Batch.of(messages, is_async=True)
        deliver(loops, call.batch)
        return [each.id for each in messages]

    return call


def read(run_id):
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.id == run_id)).one()


def ended(run_ids, within=15):
    """Wait until these runs have ended, and return them."""
    poll(lambda: all(read(run_id).finished_at for run_id in run_ids), within=within)
    return [read(run_id) for run_id in run_ids]
