"""No cached plan becomes slow when a burst fills the tables for which it was made.

The statements are not listed: the meter sees all that the beat, the workers and the API execute, and their triggers.

Give a new table with rows for tasks or runs the trigger `recount`, as migration 0140 does.
"""

import re
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from support.chains import after
from support.growth import meter
from support.growth.processes import STEP
from support.shards import Databases
from support.stores import DATABASE, GIVEN
from support.system import clock, connected_app, fresh
from support.system.loop_worker import LoopWorker

from app.db import connections
from web import main

FEW, BURST = 20, 2_000

MAX_BUFFERS, MAX_ROWS = 100 * BURST, 30 * BURST
"""The limits of one statement during the burst. A scan for each row of a batch exceeds them."""

MAX_ROWS_AFTERWARDS = BURST // 2
"""The limit of a cached plan after the burst, so that a single run does not scan its rows."""

NODE = re.compile(r"\(actual rows=([\d.]+) loops=(\d+)\)|Rows Removed by [\w ]+: (\d+)")

FILTERED_KEYS = re.compile(r"Filter: .*\b(?:id|task_id|run_id) = ANY .*\n +Rows Removed by Filter: (\d+)")
"""Shows that a batch has read all rows instead of looking up its keys. Its table may be far larger than here."""

FILLED_TABLES = "tasks, task_terms, runs, attempts, output, incidents, durations, due_followers, unchecked_tasks"


class PlanMeter(meter.Meter):
    """Collects the executions that exceed the limits."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.max_cached_rows = MAX_ROWS
        self.slow = {}
        self.cached = set()

    def _note(self, notice):
        if not (explained := meter.EXPLAINED.search(notice.message_primary)):
            return
        statement, plan = explained.groups()
        max_rows = MAX_ROWS
        # PostgreSQL keeps the plan of a statement without parameters in every mode
        if "force_generic_plan" in plan or "$1" not in statement:
            self.cached.add(statement)
            max_rows = self.max_cached_rows
        rows, buffers = most_rows(plan), meter.count_buffers(plan)
        filtered = max(map(int, FILTERED_KEYS.findall(plan)), default=0)
        if rows > max_rows or buffers > MAX_BUFFERS or filtered > BURST / 2:
            self.slow[statement] = f"{rows:,} rows and {buffers:,} buffers: {meter.shorten(explained[0])}"


def most_rows(plan):
    """Return the most rows that one node has handled. A join may compare rows in memory, which costs no buffers."""
    most = loops = 0
    for rows, node_loops, removed in NODE.findall(plan):
        loops = int(node_loops or loops)
        most = max(most, round(float(rows or removed) * loops))
    return most


def prepare_at_first_execution(monkeypatch):
    """Let later connections keep every statement, as if they had executed it often."""
    configure = connections.Connection.configure

    def prepare_all(connection, *args, **options):
        configure(connection, *args, **options)
        connection.prepare_threshold, connection.prepared_max = 0, None

    monkeypatch.setattr(connections.Connection, "configure", prepare_all)


@pytest.fixture
def plans(redis_client, configure, monkeypatch):
    configure(BROKER_URL=GIVEN["REDIS_URL"], **connected_app.SETTINGS)
    monkeypatch.setitem(meter.SETTINGS, "auto_explain.log_settings", "on")
    return PlanMeter(monkeypatch)


def create_tasks(system, size, name):
    """Create tasks that are due in a second. Most are plain, and one in twenty is of each other kind."""
    soon = {"target": "debug.echo", "schedule": {"type": "once", "at": system.clock.at(1)}}
    kinds = [
        {"limit": name},
        {"target": "debug.fail", "retry": {"max_attempts": 2, "backoff": 1}},
        {"schedule": {"type": "interval", "every": 86_400, "anchor": system.clock.at(1)}},
        {"target": "shop.note", "args": ["text"]},
        {"queue": "unserved"},
        {"queue": "unserved", "expires": 2},
    ]
    system.call("PUT", f"/limits/{name}", json={"concurrency": size})
    items, followers = [], []
    for number in range(size // 20):
        items += [soon | kind for kind in kinds]
        items += [soon] * 12
        items.append(soon | {"name": f"{name} {number}"})
        followers.append(soon | {"schedule": after(f"{name} {number}")})
    for start in range(0, len(items), 1_000):
        system.create_all(items[start : start + 1_000])
    return system.create_all(followers)


def turn_all_chores(system):
    for thread in system.beat.threads:
        for chore in thread.all:
            chore.step()


def run_burst(system, size, name):
    """Execute runs in each way: on an event loop and in a pool, pulled and from messages, and after a lost worker."""
    followers = create_tasks(system, size, name)
    turn_all_chores(system)
    system.advance(1)
    system.beat.fire()
    # a worker waits for no chore
    system.worker.durations["debug.echo"] = 600
    system.worker.step()
    system.worker.renew()
    turn_all_chores(system)
    system.worker.kill()
    system.worker.durations.clear()
    loop_worker = system.add_worker(LoopWorker)
    system.broker.lose("default")
    system.run_for(6, step=STEP)
    loop_worker.stop()
    system.worker.is_silent = False
    system.run_for(6, step=STEP)
    turn_all_chores(system)
    assert system.ended(followers[-1], step=STEP)
    system.get(f"/tasks/{followers[-1]['id']}")


def leave_empty(system, databases):
    databases.execute(0, f"TRUNCATE {FILLED_TABLES}")
    databases.execute(0, "ANALYZE")


def leave_tiny(system, databases):
    create_tasks(system, FEW, "tiny")
    system.run_for(2)
    databases.execute(0, "ANALYZE")


def leave_only_pages(system, databases):
    """Autovacuum cannot truncate a table that is in use."""
    create_tasks(system, 300, "deleted")
    system.advance(1)
    system.beat.fire()
    for table in FILLED_TABLES.split(", "):
        databases.execute(0, f"DELETE FROM {table}")
    databases.execute(0, "VACUUM (ANALYZE, TRUNCATE false)")


@pytest.mark.real_clock
@pytest.mark.parametrize("leave", [leave_empty, leave_tiny, leave_only_pages])
def test_no_plan_for_small_tables_is_slow_in_a_burst(template, plans, monkeypatch, leave):
    with ExitStack() as stack:
        databases = Databases(stack, {f"{DATABASE}_plans": template})
        clock.install()
        system = stack.enter_context(fresh.open_system(main.create_app(), datetime.now(UTC) + timedelta(minutes=5)))
        system.add_app()
        leave(system, databases)
        prepare_at_first_execution(monkeypatch)
        plans.watch(databases.urls)
        turn_all_chores(system)
        run_burst(system, FEW, "before")
        run_burst(system, BURST, "burst")
        plans.max_cached_rows = MAX_ROWS_AFTERWARDS
        run_burst(system, FEW, "after")
    assert len(plans.cached) > 30
    if plans.slow:
        pytest.fail("\n\n".join(plans.slow.values()), pytrace=False)
