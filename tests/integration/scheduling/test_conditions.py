"""A lasting problem is logged when it begins and when it ends, not at each attempt."""

import logging
import os
import signal
import time
from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import uuid4

import pytest
from prometheus_client import REGISTRY
from support.stores import poll

from app import db
from app.db import engine
from app.messages import RunReference
from app.process.routine import Routine
from deploy.server import supervisor


@pytest.fixture
def log_messages(caplog):
    caplog.set_level(logging.INFO)
    return lambda: [record.getMessage() for record in caplog.records if record.name.startswith(("beat", "workers"))]


def test_a_worker_logs_once_that_the_database_is_unavailable(no_database, log_messages, monkeypatch):
    from workers.node import housekeeping  # noqa: PLC0415 - only after the environment stands

    running = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    monkeypatch.setattr("workers.node.heartbeat.loops.in_hand", lambda: [running])
    monkeypatch.setitem(housekeeping.kept_connections.reserved, "leases", db.ReservedConnection())
    consumer = SimpleNamespace(hostname="celery-1@a", sweeper=SimpleNamespace(step=None))
    heartbeat = housekeeping.routines(consumer)[0]
    stops = iter([False, False, False, True])
    heartbeat.stopping = SimpleNamespace(wait=lambda _: next(stops))
    heartbeat.start()
    heartbeat.join()
    assert [line for line in log_messages() if "heartbeat" in line] == ["heartbeat waits: PostgreSQL unavailable"]


def test_a_chore_that_fails_every_second_is_logged_once_and_its_recovery_once(database, log_messages):
    from beat.chores.upkeep import Chore, Chores, TurnResult  # noqa: PLC0415

    outcomes = [ValueError("first"), ValueError("second"), TurnResult(), TurnResult()]

    def step():
        outcome = outcomes.pop(0)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    chores, chore = Chores(None, TurnResult), Chore(name="repair", interval=1, step=step)
    while outcomes:
        chores.turn(chore)
    assert log_messages() == ["chore repair failed with ValueError; retrying", "chore repair works again"]


def test_a_program_that_cannot_be_restarted_is_logged_once_until_it_starts(tmp_path):
    lines, cwd = [], tmp_path / "place"
    cwd.mkdir()
    program = supervisor.Program(name="one", argv=["sleep", "60"], cwd=cwd, env=dict(os.environ))
    process = supervisor.SupervisedProcess(program, lambda _name, line: lines.append(line))
    process.start()
    cwd.rmdir()
    first = process.pid
    os.kill(first, signal.SIGKILL)
    time.sleep(4 * supervisor.RESTART_DELAY)
    cwd.mkdir()
    poll(lambda: process.pid != first)
    supervisor.stop([process])
    assert lines == ["ended with code -9, restarting"]


SLOW_STATEMENT = "SELECT set_config('statement_timeout', '1ms', true); SELECT pg_sleep(30)"


def time_out_in_a_session():
    with db.transaction() as session:
        session.connection().exec_driver_sql(SLOW_STATEMENT)


def time_out_in_the_driver():
    with engine.driver_connection(db.engines().default) as connection:
        connection.execute(SLOW_STATEMENT)


def time_out_on_a_long_connection():
    with db.long_connection() as connection:
        connection.execute(SLOW_STATEMENT)


def wait_for_a_lock():
    with db.transaction() as holder, db.transaction() as session:
        db.lock(holder, db.Lock.SPLIT)
        session.connection().exec_driver_sql("SET LOCAL lock_timeout = '1ms'")
        db.lock(session, db.Lock.SPLIT)


@pytest.mark.parametrize(
    ("work", "reason"),
    [
        (time_out_in_a_session, "a statement exceeded its time limit"),
        (time_out_in_the_driver, "a statement exceeded its time limit"),
        (time_out_on_a_long_connection, "a statement exceeded its time limit"),
        (wait_for_a_lock, "another transaction held a lock for too long"),
    ],
)
def test_a_timeout_is_not_logged_or_counted_as_an_outage(database, log_messages, work, reason):
    from beat.chores.upkeep import Chore, Chores, TurnResult  # noqa: PLC0415
    from beat.routines.retention import RetentionJob  # noqa: PLC0415

    outages = REGISTRY.get_sample_value("punctual_database_unavailable_total")
    Routine("forecaster", 1, work, logging.getLogger("beat")).turn()
    Chores(None, TurnResult).turn(Chore(name="repair", interval=1, step=work))
    retention = RetentionJob()
    retention.work = work
    retention.turn()
    assert log_messages() == [f"{name} waits: {reason}" for name in ("forecaster", "chore repair", "retention job")]
    assert REGISTRY.get_sample_value("punctual_database_unavailable_total") == outages
