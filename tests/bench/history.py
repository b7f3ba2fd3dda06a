"""Ages a database: it gets the tasks, runs and records that a year of use leaves.

    PYTHONPATH=tests TEST_DATABASE_URL=... python -m bench.history 1000000 --runs 3000000

Of the tasks, 70 % are reminders for the next 90 days, 25 % are completed reminders, and 5 % are daily. A further tenth
are deleted reminders. No task is due for three hours. The same sizes give the same rows.

All of that grows with the number of tasks. The constants below name the exceptions.
"""

import argparse
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import given_servers
import psycopg
from psycopg import sql

from bench import environment, history_rows, population

Connection = psycopg.Connection[Any]

VARIABLE = "BENCH_AGED"
"""Carries the number of tasks from `script/bench --aged` to the benchmarks."""

MIN_TASKS = 200

RUNS_PER_TASK = 3

EXPIRED_TASKS = 500
"""Completed reminders that the retention job must delete."""

PAUSED_TASKS = 200

RARE_TASKS = 20
"""Waiting reminders with the target `debug.sleep`. As many are in the queue `rare`, and these are paused."""

CUSTOMER_TASKS = 100
"""Tasks with the same `customer` label. A `region` has 1 % of all tasks, and a `team` 10 %."""

UNVACUUMED = timedelta(hours=36)
"""The end of each month, which autovacuum never cleans, because its dead rows stay under the threshold of 20 %."""

RUNS_PER_BATCH = 100
"""Runs of that time that are open together."""

PLANNED_TASKS = """
    CREATE TEMP TABLE planned_tasks AS
    SELECT *, least(slot, {now}) - (1 + 179 * random()) * interval '1 day' AS created FROM (
        SELECT *, CASE kind
            WHEN 'daily' THEN date_trunc('minute', {now} + interval '181 min' + random() * interval '20 h')
            WHEN 'completed' THEN date_trunc('second', {now} - interval '5 min' - random() * interval '29 days')
            WHEN 'expired' THEN date_trunc('second', {now} - interval '30 days 1 min' - random() * interval '2 h')
            WHEN 'deleted' THEN date_trunc('second', {now} - interval '31 days' - random() * interval '329 days')
            ELSE date_trunc('second', {now} + interval '181 min' + random() * interval '90 days')
        END AS slot FROM (
            SELECT n, md5('task ' || n)::uuid AS id, CASE
                WHEN n > {tasks} THEN 'deleted'
                WHEN place < 1 THEN 'daily'
                WHEN place < 6 AND n / 20 * 5 + place <= {expired} THEN 'expired'
                WHEN place < 6 THEN 'completed'
                WHEN place = 6 AND n / 20 < {paused} THEN 'paused'
                WHEN place = 7 AND n / 20 < {rare} THEN 'rare target'
                WHEN place = 8 AND n / 20 < {rare} THEN 'rare queue'
                ELSE 'waiting'
            END AS kind
            -- the place shifts in each twenty, so that every team has tasks of every kind
            FROM generate_series(1, {tasks} + {tasks} / 10) AS n, mod(n + n / 20, 20) AS place
        ) AS kinds
    ) AS slots
"""

HAS_RUN = "kind IN ('completed', 'expired', 'deleted')"
IS_PAUSED = "kind IN ('paused', 'rare queue')"
IS_CALL = "{url} <> '' AND n / 20 % 2 = 1"

COLUMNS = {
    "name": "CASE kind WHEN 'daily' THEN 'daily-' ELSE 'reminder-' END || n",
    "description": "CASE WHEN n = 150 THEN 'Final notice' WHEN n % 7 = 0 THEN 'Renewal' ELSE '' END",
    "labels": f"""jsonb_build_object(
        'customer', (n / {CUSTOMER_TASKS})::text, 'region', (n % 100)::text, 'team', (n % 10)::text
    )""",
    "target": f"""CASE
        WHEN kind = 'rare target' THEN 'debug.sleep' WHEN {IS_CALL} THEN 'http.request' ELSE '{population.TARGET}'
    END""",
    "kwargs": f"""CASE
        WHEN kind = 'rare target' THEN jsonb_build_object('seconds', 0)
        WHEN {IS_CALL} THEN jsonb_build_object(
            'method', 'POST', 'url', {{url}} || '/users/' || n, 'json', jsonb_build_object('text', md5(n::text))
        )
        ELSE jsonb_build_object('user', n, 'text', md5(n::text))
    END""",
    "queue": "CASE kind WHEN 'rare queue' THEN 'rare' ELSE 'default' END",
    "schedule": f"""CASE kind
        WHEN 'daily' THEN jsonb_build_object(
            'type', 'cron', 'expression', to_char(slot, 'FMMI FMHH24 * * *'), 'timezone', 'UTC'
        )
        ELSE {population.REMINDER["schedule"]}
    END""",
    "catchup_window": "CASE kind WHEN 'daily' THEN interval '1 day' END",
    "state": f"""CASE
        WHEN kind = 'deleted' THEN 'deleted' WHEN {HAS_RUN} THEN 'completed' WHEN {IS_PAUSED} THEN 'paused'
        ELSE 'active'
    END""",
    "note": "CASE kind WHEN 'paused' THEN 'migration' END",
    "next_run_at": f"CASE WHEN NOT {HAS_RUN} THEN slot END",
    "last_run_at": f"CASE WHEN {HAS_RUN} THEN slot WHEN kind = 'daily' THEN slot - interval '1 day' END",
    "run_count": f"CASE WHEN {HAS_RUN} THEN 1 WHEN kind = 'daily' THEN {{daily_runs}} ELSE 0 END",
    "created_at": "CASE kind WHEN 'daily' THEN {now} - interval '362 days' - n * interval '1 ms' ELSE created END",
    # firing does not set it, and each daily task was edited once
    "updated_at": """CASE kind
        WHEN 'deleted' THEN slot + interval '30 days' WHEN 'daily' THEN {now} - ({now} - created) / 2.1 ELSE created
    END""",
    "version": "CASE kind WHEN 'daily' THEN 2 ELSE 1 END",
    "synced_version": "CASE kind WHEN 'daily' THEN 2 ELSE 1 END",
}

# A daily task has its newest run, and the others at even distances, so that few runs still cover a year.
PLANNED_RUNS = """
    CREATE TEMP TABLE planned_runs AS
    SELECT *, slot > least(date_trunc('month', slot) + interval '1 month', {now}) - {unvacuumed} AS is_unvacuumed
    FROM (
        SELECT md5(id::text || number)::uuid AS id, id AS task_id, name, target,
            abs(hashtext(name || ' ' || number)) % 100 AS draw,
            last_run_at - interval '1 day' * CASE number
                WHEN 0 THEN 0
                ELSE 1 + floor((number - 1 + abs(hashtext(name)) % 100 / 100::float) * 359 / (run_count - 1))
            END AS slot
        FROM tasks, generate_series(0, run_count - 1) AS number
        WHERE target NOT LIKE 'punctual.%'
    ) AS slots
    ORDER BY slot
"""

FIRED = {
    "id": "id",
    "task_id": "task_id",
    "scheduled_for": "slot",
    "task_name": "name",
    "target": "target",
    "queue": "'default'",
    "priority": "5",
    "trigger": "'schedule'",
    "missed": "0",
    "attempt": "1",
    "state": "'queued'",
    "fired_at": "slot + interval '10 ms'",
    "published_at": "slot + interval '20 ms'",
}
STARTED = {
    "state": "'running'",
    "worker": "'celery@old'",
    "claim_id": "task_id",
    "started_at": "slot + interval '50 ms'",
    "attempt_started_at": "slot + interval '50 ms'",
    "lease_until": "slot + interval '3 s'",
}
ENDED = {
    "state": "CASE draw WHEN 0 THEN 'failed' ELSE 'succeeded' END",
    "reason": "CASE draw WHEN 0 THEN 'error' END",
    "result": "CASE WHEN draw > 0 THEN jsonb_build_object('status', 200) END",
    "error": """CASE draw
        WHEN 0 THEN jsonb_build_object('type', 'OSError', 'message', 'crm cannot be resolved', 'traceback', NULL)
    END""",
    "finished_at": "slot + interval '70 ms'",
}

# The chores and the sweeps read these two indexes each second, which lets PostgreSQL reuse their dead entries.
SEARCHES = """
    SELECT FROM {table} WHERE state IN ('pending', 'queued', 'running') ORDER BY state;
    SELECT FROM {table} WHERE state IN ('pending', 'queued') AND waits_for IS NULL
    ORDER BY queue, target, coalesce(overflow, ''), coalesce(priority, 5), coalesce(published_at, fired_at)
"""

HAS_DATA = "SELECT EXISTS (SELECT FROM tasks WHERE target NOT LIKE 'punctual.%') OR EXISTS (SELECT FROM audit)"


def requested_tasks() -> int:
    """Return the number of tasks that `script/bench --aged` has asked for, or 0."""
    return int(os.environ.get(VARIABLE, "0"))


def reset() -> None:
    """Empty the stores for a measurement, and age the database if that was requested."""
    environment.clean()
    if tasks := requested_tasks():
        fill(tasks)


def fill(
    tasks: int, runs: int | None = None, *, url: str = "", now: datetime | None = None, analyze: bool = True
) -> None:
    """Age the database of DATABASE_URL. Raise ForeignData if it has tasks or audit entries.

    `runs` is met roughly: each reminder of the past has one run, and each daily task from 1 to 360. With `url`, half of
    the tasks call addresses below it. Without `analyze`, the columns keep the statistics that they had before.
    """
    if runs is None:
        runs = RUNS_PER_TASK * tasks
    with environment.connection() as connection:
        if connection.execute(HAS_DATA).fetchall()[0][0]:
            raise environment.ForeignData("the database has tasks or audit entries. Use a new, migrated one.")
        connection.execute("SET timezone = 'UTC'; SET jit = off; SET synchronous_commit = off; SELECT setseed(0)")
        connection.execute("SET temp_buffers = '512MB'")
        now = now or connection.execute("SELECT now()").fetchall()[0][0]
        _add_months(connection, now)
        _add_tasks(connection, now, tasks, runs, url)
        with ThreadPoolExecutor(1) as thread:  # the search terms take about as long as the runs
            terms = thread.submit(history_rows.add_terms)
            _add_runs(connection, now)
        terms.result()
        _add_unvacuumed_runs(connection)  # alone, because another snapshot would keep more index entries alive
        history_rows.add(connection, now)
        if analyze:
            connection.execute("ANALYZE")


def _add_months(connection: Connection, now: datetime) -> None:
    month = environment.next_month(now.astimezone(UTC).date())
    for _ in range(environment.AGE_IN_MONTHS + 2):
        environment.add_month(connection, month)
        month = environment.previous_month(month)


def _add_tasks(connection: Connection, now: datetime, tasks: int, runs: int, url: str) -> None:
    one_time_runs, daily_tasks = tasks * 35 // 100, tasks // 20
    values = {
        "now": sql.quote(now),
        "url": sql.quote(url),
        "tasks": tasks,
        "daily_runs": min(360, max(1, round((runs - one_time_runs) / daily_tasks))),
        "expired": min(EXPIRED_TASKS, tasks // 10),
        "paused": PAUSED_TASKS,
        "rare": RARE_TASKS,
    }
    connection.execute(PLANNED_TASKS.format(**values))
    columns = {name: value.format(**values) for name, value in COLUMNS.items()}
    with population.loading(connection, "tasks"):
        population.insert_tasks(connection, "SELECT * FROM planned_tasks ORDER BY created", columns)


def _add_runs(connection: Connection, now: datetime) -> None:
    with population.loading(connection, "runs"):
        connection.execute(PLANNED_RUNS.format(now=sql.quote(now), unvacuumed=sql.quote(UNVACUUMED)))
        connection.execute(_insert("runs", FIRED | STARTED | ENDED, "planned_runs WHERE NOT is_unvacuumed"))


def _add_unvacuumed_runs(connection: Connection) -> None:
    connection.execute(f"""
        CREATE TEMP TABLE unvacuumed AS
        SELECT *, to_char(slot, '"runs_"YYYY_MM') AS month,
            row_number() OVER (ORDER BY slot) / {RUNS_PER_BATCH} AS batch
        FROM planned_runs WHERE is_unvacuumed;
        CREATE INDEX ON unvacuumed (batch)
    """)
    batches = connection.execute("SELECT DISTINCT batch, month FROM unvacuumed ORDER BY batch, month").fetchall()
    connection.execute("SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off")
    for batch, table in batches:
        _execute_runs(connection, table, f"unvacuumed WHERE batch = {batch} AND month = '{table}'")
    connection.execute("RESET enable_seqscan; RESET enable_bitmapscan; RESET enable_sort")


def _execute_runs(connection: Connection, table: str, planned: str) -> None:
    """Take runs through their states, so that each leaves two dead rows and their index entries."""
    connection.execute(_insert(table, FIRED, planned))
    for columns in (STARTED, ENDED):
        changes = ", ".join(f"{name} = {value}" for name, value in columns.items())
        connection.execute(f"""
            UPDATE {table} SET {changes}
            FROM (SELECT id AS run_id, slot, draw FROM {planned}) AS planned
            WHERE id = run_id AND scheduled_for = slot
        """)
    connection.execute(SEARCHES.format(table=table))


def _insert(table: str, columns: dict[str, str], source: str) -> str:
    return f"INSERT INTO {table} ({', '.join(columns)}) SELECT {', '.join(columns.values())} FROM {source}"


def task_count(text: str) -> int:
    """Read the number of tasks from a command line."""
    if not text.isdecimal() or int(text) < MIN_TASKS:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of tasks; give at least {MIN_TASKS}")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m bench.history", description="Age the database of TEST_DATABASE_URL."
    )
    parser.add_argument("tasks", type=task_count, metavar="TASKS")
    parser.add_argument("--runs", type=int, help=f"finished runs (default: {RUNS_PER_TASK} for each task)")
    parser.add_argument("--url", default="", help="let half of the tasks call this server (default: only functions)")
    options = parser.parse_args()
    given_servers.use_named()
    if not os.environ.get("DATABASE_URL"):
        parser.error("set TEST_DATABASE_URL to a new, migrated database")
    try:
        fill(options.tasks, options.runs, url=options.url)
    except environment.ForeignData as exc:
        sys.exit(f"bench: {exc}")


if __name__ == "__main__":
    main()
