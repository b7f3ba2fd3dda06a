"""A lasting problem is logged when it begins and when it ends, not at each attempt."""

import logging
import os
import signal
import time
from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import uuid4

import pytest
from support.stores import poll

from app.messages import RunReference
from deploy.local import supervisor


@pytest.fixture
def log_messages(caplog):
    caplog.set_level(logging.INFO)
    return lambda: [record.getMessage() for record in caplog.records if record.name.startswith(("beat", "workers"))]


def test_a_worker_logs_once_that_the_database_is_unavailable(no_database, log_messages, monkeypatch):
    from workers.node import housekeeping  # noqa: PLC0415 - only after the environment stands

    running = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    monkeypatch.setattr("workers.node.heartbeat.loops.in_hand", lambda: [running])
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
