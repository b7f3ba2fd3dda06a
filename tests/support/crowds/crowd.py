"""Many tasks that share no contact, queue, limit or calendar, and the chores of real beats."""

import threading
from datetime import timedelta
from functools import partial
from unittest import mock

import pytest
from sqlalchemy import text

from app import db, shards
from app.enums import NodeKind
from app.monitoring import nodes
from beat import main
from beat.chores.turns import ChoreThread, TurnResult
from beat.scheduler import PunctualScheduler
from support.shards import key_for

MAX_TURNS = 300


class Crowd:
    def __init__(self, system, meter, size, sink, configure):
        self.sink = sink
        self.configure = configure
        self.system = system
        self.meter = meter
        self.size = size
        self.names = [f"n{number}" for number in range(size)]
        self.steps = [dict(_steps(beat)) for beat in system.beats]
        """The step of each chore and routine by its name, for each shard."""

    def create(self, fields_of, shard=0):
        """Create a task for each name."""
        items = [self._defaults(name) | fields_of(name) for name in self.names]
        return self.system.call("POST", "/tasks/bulk", json={"items": items}, headers=key_for(shard))["items"]

    def _defaults(self, name):
        notify = {"webhook": f"{self.sink.url}/{name}", "remind_after": 3600}
        return {"name": name, "target": "debug.echo", "queue": name, "notify": notify}

    def add_limits_and_calendars(self):
        self.system.call("PUT", "/limits/n0", json={"concurrency": 5, "per_second": 100})
        self.system.call("PUT", "/calendars/n0", json={"weekend": []})
        self.copy_row("limits", "name")
        self.copy_row("calendars", "name")

    def copy_row(self, table, key):
        """Copy the only row of a table for each name. The API would need a request for each."""
        self.execute(f"""
            INSERT INTO {table} SELECT copy.* FROM {table} AS original, unnest(CAST(:names AS text[])) AS new_name,
                jsonb_populate_record(original, jsonb_build_object('{key}', new_name)) AS copy
            ON CONFLICT DO NOTHING
        """)

    def announce_worker(self, queues=None, **details):
        """Let a worker that executes nothing read these queues, or those of all tasks."""
        worker = self.system.worker
        details |= {"offer": worker.offer, "queues": queues or self.names, "processes": 4, "running": 0}
        nodes.announce(None, NodeKind.WORKER, worker.name, timedelta(hours=1), details)

    def advance(self, seconds):
        """Move the clocks, as if the beats had been connected to PostgreSQL all the time."""
        self.system.advance(seconds)
        for beat in self.system.beats:
            beat.contact.check()
            beat.contact.since = -1e6
            self.execute("UPDATE clock SET seen_at = now(), held_for = '0'", beat.shard)

    def execute(self, statement, shard=0):
        with shards.on(shard), db.transaction() as session:
            result = session.execute(text(statement), {"names": self.names})
            return result.scalar() if result.returns_rows else None

    def count(self, rows, shard=0):
        return self.execute(f"SELECT count(*) FROM {rows}", shard)

    def finish(self, name, rows, shard=0, *, rows_in=None):
        """Give turns to a chore until there is one more of these rows for each task."""
        count = partial(self.count, rows, shard if rows_in is None else rows_in)
        before = count()
        for _ in range(MAX_TURNS):
            self.turn(name, shard)
            if count() >= before + self.size:
                assert count() == before + self.size, f"{name} has doubled some {rows}"
                return
        pytest.fail(f"{name} has reached {count() - before} of {self.size} {rows}")

    def drain(self, name, shard=0):
        """Give turns to a chore until it reports no further work."""
        for _ in range(MAX_TURNS):
            result = self.turn(name, shard)
            if not (isinstance(result, TurnResult) and result.more):
                return
        pytest.fail(f"{name} does not finish")

    def turn_all(self):
        for shard, steps in enumerate(self.steps):
            for name in steps:
                self.turn(name, shard)

    def turn(self, name, shard=0):
        with shards.on(shard), self.meter.case(name):
            return self.steps[shard][name]()


def _steps(beat):
    """Yield the steps of the threads that a real beat starts, so that a new chore or thread is included."""
    own = {thread.name: thread for thread in (*beat.threads, beat.scheduler.admitter)}
    with shards.on(beat.shard):
        scheduler = PunctualScheduler(main.celery_app, lazy=True)
        scheduler.create_parts(beat.scheduler.entries.client, beat.scheduler.leases, beat.scheduler.publisher)
        with mock.patch.object(threading.Thread, "start"):
            scheduler._start_threads()
    for real in scheduler.threads:
        thread = own.get(real.name, real)
        if isinstance(thread, ChoreThread):
            yield from ((chore.name, chore.step) for chore in thread.all)
        elif thread.name == "notifier":
            yield thread.name, beat.notify  # it also waits for the senders
        elif thread.name == "forerunner":
            yield thread.name, thread.search
        else:
            yield thread.name, getattr(thread, "work", None) or thread.step
