"""Ages a database, and measures all cases on it: with stale statistics, with fresh ones, and split into two shards."""

from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import pytest
from sqlalchemy import text

from app import db, shards
from app.monitoring.statistics import rollups
from beat.chores import obstacles
from bench import environment, history
from support import database_clock, routes, tables
from support.callers import KEY
from support.growth import processes, requests
from support.growth.meter import Meter
from support.shards import Databases
from support.stores import DATABASE, new_database
from support.system import fresh
from support.system.clock import Clock

PLANTED = "planted scan"

EXPIRE_AGAIN = """
    UPDATE tasks SET state = 'completed', updated_at = created_at
    WHERE state = 'deleted' AND starts_with(name, 'reminder-') AND updated_at >= %s
"""

DELETE_REOPENED = "DELETE FROM rollups WHERE start < %s"
"""A split rewrites the rollup of each minute with runs. That scatters the rows, and adds some that have expired."""


class ConstantClock(Clock):
    """PostgreSQL's time is a constant, because reading it from a table would cost buffers."""

    def advance(self, seconds):
        self.elapsed += timedelta(seconds=seconds)
        database_clock.replace(f"timestamptz '{self.now()}'")


@contextmanager
def with_old_statistics(template, now):
    """Yield the name of an empty database that has the statistics of a small installation, from two months ago."""
    name = f"{DATABASE}_young"
    with new_database(name, template) as url:
        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setenv("DATABASE_URL", url)
            history.fill(history.MIN_TASKS, now=now - timedelta(days=61))
            with environment.connection() as connection:
                connection.execute(f"TRUNCATE {', '.join(tables.TABLES)}")
        yield name


@dataclass(frozen=True, kw_only=True)
class Trial:
    meter: Meter
    app: Any
    template: str
    start: datetime
    url: str
    """The address of a receiver."""
    provider: Any

    def measure(self, size):
        """Return the cost of each case, by the state of the statistics."""
        costs = {}
        with ExitStack() as stack:
            databases = Databases(stack, {f"{DATABASE}_{size}": self.template})
            history.fill(size, url=self.url, now=self.start, analyze=False)
            with self._system(databases, self.start) as system:
                costs["stale statistics"] = self._run_all(system, "stale")
                databases.execute(0, EXPIRE_AGAIN, [self.start])
                databases.execute(0, "ANALYZE")
                self._catch_up(system)
                costs["fresh statistics"] = self._run_all(system, "fresh")
                end = system.clock.now()
            database_clock.restore()
            databases.grow()
            for shard in (0, 1):
                databases.execute(shard, DELETE_REOPENED, [end - rollups.RETENTION])
                databases.execute(shard, "CLUSTER rollups USING pk_rollups")
                databases.execute(shard, "VACUUM")
            with self._system(databases, end) as system:
                processes.follow_across_shards(system, self.url)
                processes.run_threads(self.meter, system)
                processes.check_installation(self.meter, system)
                costs["fresh statistics"] |= {f"{case} on two shards": cost for case, cost in self.meter.take().items()}
        return costs

    @contextmanager
    def _system(self, databases, start):
        with fresh.open_system(self.app, start, ConstantClock) as system:
            system.client = routes.sign_in(self.app, KEY)
            self._catch_up(system)
            self.meter.watch(databases.urls)
            for beat in system.beats:
                processes.count_beat(self.meter, beat)
            for worker in system.workers:
                processes.count_worker(self.meter, worker)
            yield system

    def _catch_up(self, system):
        """Let the beats write all tasks to Redis and check them for obstacles, as old beats have done long ago."""
        system.settle()
        for beat in system.beats:
            with shards.on(beat.shard):
                while obstacles.find_obstacles().more:
                    pass
        self.meter.take()

    def _run_all(self, system, name):
        processes.do_due_work(self.meter, system, name, self.url)
        processes.pull_on_event_loop(self.meter, system)
        processes.run_threads(self.meter, system)
        requests.call_every_route(self.meter, system, self.app, name, self.url, self.provider)
        processes.start_processes(self.meter, system)
        processes.check_installation(self.meter, system)
        with self.meter.case(PLANTED), db.transaction() as session:
            session.execute(text("SELECT count(*) FROM tasks WHERE description = 'planted'"))
        return self.meter.take()
