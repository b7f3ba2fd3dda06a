"""Starts a system on empty stores. That is cheap, so a test may do it for each of its examples."""

import logging
import re
from contextlib import ExitStack, closing, contextmanager

import pytest

from app import db, shards
from beat.chores.shard_chores import FirstCanary
from support import tables
from support.callers import signed_in
from support.shards import clear_caches
from support.system import System
from support.system.broker import Broker
from support.system.clock import Clock

SWALLOWED_ERROR = re.compile(r"failed with \w+; retrying")
"""The log line of a tick or chore that has raised an exception."""


@contextmanager
def start_system(app, redis_client, start=None):
    """Yield a new system whose clock is at `start`, or at noon tomorrow. At its end, fail if a chore has raised."""
    for connection in _each_shard():
        tables.empty(connection, keep=["shard_membership"])
    redis_client.flushdb()
    with open_system(app, start) as system:
        yield system


@contextmanager
def open_system(app, start=None, kind_of_clock=Clock):
    """Like `start_system`, but on the stores as they are."""
    clear_caches()
    with ExitStack() as stack:
        monkeypatch = stack.enter_context(pytest.MonkeyPatch.context())
        monkeypatch.setattr(FirstCanary, "slot", FirstCanary.slot)
        swallowed = stack.enter_context(_swallowed_errors())
        clock = kind_of_clock(monkeypatch, start)
        broker = stack.enter_context(closing(Broker(monkeypatch)))
        yield stack.enter_context(closing(System(signed_in(app), clock, broker)))
    assert not swallowed, swallowed[0]
    for connection in _each_shard():
        tables.check_runs(connection)


def _each_shard():
    for shard in range(shards.count()):
        with shards.on(shard):
            engine = db.shard_engines().default
        with engine.begin() as connection:
            yield connection


@contextmanager
def _swallowed_errors():
    """Collect the log lines about them, with their tracebacks."""
    lines = []
    handler = logging.Handler(logging.WARNING)
    handler.addFilter(lambda record: SWALLOWED_ERROR.search(record.getMessage()))
    handler.emit = lambda record: lines.append(handler.format(record))
    logging.getLogger().addHandler(handler)
    try:
        yield lines
    finally:
        logging.getLogger().removeHandler(handler)
