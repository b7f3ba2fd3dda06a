"""A beat that fires bursts early, on a clock that a test moves while their transactions are open."""

from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import select, text

from app import clock, db
from app.dispatch import early_firing
from app.models import Run
from app.tasks import lifecycle
from beat.main import celery_app
from beat.routines import forerunner
from beat.scheduler import PunctualScheduler
from support import database_clock
from support.stores import poll

MIN_TASKS = 4


class Bursts:
    """The scheduler ticks only on demand. The forerunner and its parts are real threads."""

    def __init__(self, fields, postbox, monkeypatch):
        self.fields, self.postbox = fields, postbox
        # behind the real clock, so that `pg_sleep_until` never waits for long
        self.now = datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=10)
        self.slot = self.now + timedelta(seconds=2)
        with db.transaction() as session:
            session.execute(
                text("CREATE SCHEMA IF NOT EXISTS test_clock; CREATE TABLE test_clock.hand (at timestamptz)")
            )
            session.execute(text("INSERT INTO test_clock.hand VALUES (:at)"), {"at": self.now})
        database_clock.replace("(SELECT at FROM test_clock.hand)")
        monkeypatch.setattr(clock, "now", lambda: self.now)
        self.beats = []
        self.beat = self.add_beat()

    def add_beat(self):
        beat = PunctualScheduler(celery_app, lazy=True)
        beat.publisher = beat.forerunner.publisher = self.postbox
        beat._wait_for_wakeup = lambda *_: True
        beat.forerunner.start()
        self.beats.append(beat)
        return beat

    def close(self):
        for beat in self.beats:
            beat.forerunner.stop()
            beat.forerunner.join()
            beat.leases.release()
            beat.wakeups.close()
            beat.entries.client.close()

    def create(self, count, **changed):
        schedule = {"type": "interval", "every": 3600, "anchor": self.slot.isoformat()}
        with db.transaction() as session:
            items = [self.fields(**{"schedule": schedule} | changed) for _ in range(count)]
            return lifecycle.create_many(session, self.now, items)

    def move_to(self, moment):
        self.now = moment
        with db.transaction() as session:
            session.execute(text("UPDATE test_clock.hand SET at = :at"), {"at": moment})

    def settle(self):
        """Wait until each part is recorded or has ended."""
        runner = self.beat.forerunner
        for _ in range(2):
            done = []
            runner.steps.put(lambda done=done: done.append(True))
            poll(lambda done=done: done and all(each.is_recorded for each in tuple(runner.parts)), within=60)

    def look_ahead(self):
        self.beat.forerunner.next_search_at = 0.0
        self.beat.tick()
        self.settle()

    def wait_for_parts(self, count):
        poll(lambda: len(self.beat.forerunner.parts) == count, within=60)
        self.settle()

    def commit(self):
        self.move_to(self.slot)
        self.wait_for_parts(0)

    def runs(self):
        with db.transaction() as session:
            return session.scalars(select(Run).where(Run.scheduled_for == self.slot)).all()

    def fired(self):
        return {run.task_id for run in self.runs()}


@pytest.fixture
def bursts(database, redis_client, fields, postbox, monkeypatch):
    monkeypatch.setattr(forerunner, "MIN_TASKS", MIN_TASKS)
    monkeypatch.setattr(early_firing, "_END_IF_FROZEN", text("SELECT"))  # the machine may stall
    started = Bursts(fields, postbox, monkeypatch)
    yield started
    started.close()


def ids(tasks):
    return {task.id for task in tasks}
