"""Slots, rows and starts around noon, for tests of the drill's checkers."""

from datetime import UTC, datetime, timedelta

from drill.checker import Fault
from drill.expected_slots import Requirement, Slot
from drill.recorder import Start
from drill.run_records import Row

NOON = datetime(2026, 6, 1, 12, tzinfo=UTC)


UNTIL = 100


FAULT = Fault(name="fault", began_at=NOON + timedelta(seconds=20), repaired_at=NOON + timedelta(seconds=40))


def at(seconds):
    return NOON + timedelta(seconds=seconds)


def slot(seconds, requirement=Requirement.MUST, due=None, cancelled=None, task="t"):
    return Slot(
        task=task,
        at=at(seconds),
        due=at(seconds if due is None else due),
        requirement=requirement,
        kind="interval",
        cancelled_at=None if cancelled is None else at(cancelled),
    )


def row(seconds, run="r", claimed=True, **fields):
    claimed_at = at(seconds) if claimed else None
    return Row(run=run, task="t", slot=at(seconds), attempt_started_at=claimed_at, **fields)


def start(seconds, run="r", task="t"):
    return Start(at=at(seconds), run=run, task=task)
