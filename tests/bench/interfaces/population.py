"""The tasks and runs of an installation. Each unit of its size has 300 tasks and 30,000 runs."""

from datetime import UTC, datetime, time, timedelta
from typing import Any

from bench import environment
from bench.interfaces.installation import Connection, Installation

Fields = dict[str, Any]

TEAMS = ("billing", "search", "reports", "mail", "backup", "crm", "ledger", "stock", "media", "audit")
BLOCK_TASKS = 30
DAYS = 90
"""Past runs of each daily task."""

BUSY_RUNS = 3_000
"""Runs of the busy task for each unit of size."""

PLAIN_TASK = "mail-3-job6"
OTHER_TASK = "mail-3-job7"
AWAITED_TASK = "mail-3-orders"
BUSY_TASK = "busy"

STARTED_AT = datetime.now(UTC)

_INSERT_RUNS = """
    INSERT INTO runs (
        id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt, worker,
        fired_at, published_at, started_at, attempt_started_at, finished_at, result, error
    )
    SELECT gen_random_uuid(), id, at, name, target, queue, 'schedule', 0,
        CASE WHEN has_failed THEN 'failed' ELSE 'succeeded' END, CASE WHEN has_failed THEN 'error' END,
        1, 'worker.1@history', at + '5 ms', at + '9 ms', at + '30 ms', at + '30 ms', at + '900 ms',
        CASE WHEN NOT has_failed AND target <> 'upstream.wait' THEN jsonb_build_object('rows', 120) END,
        CASE WHEN has_failed THEN jsonb_build_object(
            'type', 'ConnectionError', 'message', 'no response from ' || name,
            'traceback', repeat('  File "jobs.py", line 12, in work' || chr(10), 8)
        ) END
    FROM (SELECT *, ago > 2 AND mod(hashtext(name || ago), 33) = 0 AS has_failed FROM ({slots}) AS slots) AS marked
"""
_FIND_NEW_TASKS = """
    CREATE TEMP TABLE new_tasks AS
    WITH RECURSIVE known AS MATERIALIZED (
        SELECT id, predecessor_id, string_to_array(schedule ->> 'expression', ' ') AS cron
        FROM {all_tasks} WHERE labels ? 'team'
    ), tree AS (
        SELECT id, date_trunc('day', now()) + make_interval(mins => cron[1]::int, hours => cron[2]::int) AS at
        FROM known WHERE predecessor_id IS NULL
        UNION ALL
        SELECT known.id, at FROM known JOIN tree ON known.predecessor_id = tree.id
    )
    SELECT id, name, target, queue, at - (at > now())::int * interval '1 day' AS last
    FROM tree JOIN tasks USING (id) WHERE run_count = 0
"""
_DAILY_SLOTS = "SELECT *, {ago} AS ago, last - interval '{ago} days' AS at FROM new_tasks ORDER BY last"
_BUSY_SLOTS = """
    SELECT id, name, target, queue, ago, date_trunc('minute', created_at) - ago * interval '20 s' AS at
    FROM tasks, generate_series({count}, run_count + 1, -1) AS ago WHERE name = '{name}'
"""
_AGE_NEW_TASKS = f"""
    UPDATE tasks
    SET run_count = {DAYS}, last_run_at = last,
        created_at = created_at - interval '{DAYS + 1} days', updated_at = updated_at - interval '{DAYS + 1} days'
    FROM new_tasks WHERE new_tasks.id = tasks.id
"""
_INSERT_ATTEMPTS = """
    INSERT INTO attempts SELECT id, scheduled_for, 1, worker, started_at, finished_at, 'error', error
    FROM runs WHERE state = 'failed' AND worker = 'worker.1@history' ON CONFLICT DO NOTHING
"""
_UPDATE_ROLLUPS = f"""
    INSERT INTO rollups (start, open, computed_at, succeeded, failed, started, on_time, worst, histogram)
    SELECT minute, false, now(), coalesce(runs - failed, 0), coalesce(failed, 0), coalesce(runs, 0), coalesce(runs, 0),
        CASE WHEN runs > 0 THEN interval '30 ms' END,
        CASE WHEN runs > 0 THEN jsonb_build_object('35', runs) ELSE jsonb_build_object() END
    FROM generate_series(date_trunc('minute', now()) - interval '{DAYS - 1} days', now() - interval '5 min', '1 min')
        AS minute
    LEFT JOIN (
        SELECT date_trunc('minute', scheduled_for) AS minute, count(*) AS runs,
            count(*) FILTER (WHERE state = 'failed') AS failed
        FROM runs GROUP BY 1
    ) AS counts USING (minute)
    ON CONFLICT (start) DO UPDATE
    SET succeeded = excluded.succeeded, failed = excluded.failed, started = excluded.started,
        on_time = excluded.on_time, worst = excluded.worst, histogram = excluded.histogram
    WHERE excluded.started <> rollups.started
"""


def time_of_day(number: int = 0) -> time:
    """Return a time that is at least three hours away, so that no task is due during the measurement."""
    return time((STARTED_AT.hour + 4 + number % 19) % 24, number * 7 % 60)


def cron(number: int = 0) -> str:
    at = time_of_day(number)
    return f"{at.minute} {at.hour} * * *"


def daily(number: int = 0) -> Fields:
    return {"type": "cron", "expression": cron(number)}


def after(name: str) -> Fields:
    return {"type": "after", "task": name}


def wait_for(*names: str) -> Fields:
    return {"target": "upstream.wait", "kwargs": {"tasks": list(names)}, "overlap": "allow"}


def days_ago(days: float) -> str:
    return f"{STARTED_AT - timedelta(days=days):%Y-%m-%dT%H:%M:%SZ}"


def block(number: int) -> list[Fields]:
    """Return the tasks of a block: a join of five, a chain of three, and single tasks of all kinds."""
    team = TEAMS[number % len(TEAMS)]
    stem = f"{team}-{number}"
    orders, rates = f"{stem}-orders", f"{stem}-rates"
    tasks = [
        {"name": orders, "schedule": daily(number)},
        {"name": rates, "schedule": daily(number)},
        {"name": f"{stem}-ready", "schedule": after(orders), **wait_for(orders, rates)},
        {"name": f"{stem}-report", "schedule": after(f"{stem}-ready")},
        {"name": f"{stem}-send", "schedule": after(f"{stem}-report")},
        {"name": f"{stem}-extract", "schedule": daily(number + 1)},
        {"name": f"{stem}-transform", "schedule": after(f"{stem}-extract")},
        {"name": f"{stem}-load", "schedule": after(f"{stem}-transform")},
    ]
    for index in range(BLOCK_TASKS - len(tasks)):
        schedule = daily(number + index)
        if index < 2:
            schedule["calendar"] = "office"
        task = {"name": f"{stem}-job{index}", "schedule": schedule, "retry": {"max_attempts": 3}}
        tasks.append(task | _call(team, index))
    description = f"Nightly work of the {team} team. See the runbook."
    return [{"target": "work", "description": description, "labels": {"team": team}} | task for task in tasks]


def grow(server: Installation, size: int) -> None:
    """Add the tasks and runs that the installation lacks for this size."""
    blocks = sum(server.select("SELECT count(*) FROM tasks WHERE labels ? 'team'")) // BLOCK_TASKS
    if not blocks:
        server.send("PUT", "/calendars/office", {"holidays": "DE-BY"})
        schedule = {"type": "interval", "every": 20}
        busy = server.send("POST", "/tasks", {"name": BUSY_TASK, "target": "work", "schedule": schedule})
        server.send("POST", f"/tasks/{busy['id']}/pause", {})
    for first in range(blocks, size * len(TEAMS), len(TEAMS)):
        items = [task for number in range(first, first + len(TEAMS)) for task in block(number)]
        server.send("POST", "/tasks/import", {"items": items})
    all_tasks = "punctual_everywhere.tasks" if server.shards > 1 else "tasks"
    for database in server.databases:
        _add_history(database, size, all_tasks)


def insert_runs(database: Connection, slots: str) -> None:
    """Insert a finished run for each row of a query, which adds `at` and the run's number `ago` to its task."""
    with database.transaction():
        database.execute("SET LOCAL session_replication_role = replica")  # the triggers would start downstream tasks
        database.execute(_INSERT_RUNS.format(slots=slots))


def _call(team: str, index: int) -> Fields:
    calls = [
        {"kwargs": {"customer": index, "day": "monday"}},
        {"target": "http.request", "kwargs": {"url": f"http://127.0.0.1:9/hooks/{team}/{index}"}},
        {"target": "shell.run", "kwargs": {"argv": ["/bin/echo", team, "{{planned_for:%Y-%m-%d}}"]}},
    ]
    return calls[index % len(calls)]


def _add_history(database: Connection, size: int, all_tasks: str) -> None:
    database.execute("SET synchronous_commit = off; SET work_mem = '64MB'; SET timezone = 'UTC'")
    month = STARTED_AT.date()
    while month > STARTED_AT.date() - timedelta(days=DAYS + 1):
        month = environment.previous_month(month)
        environment.add_month(database, month)
    database.execute(_FIND_NEW_TASKS.format(all_tasks=all_tasks))
    for ago in reversed(range(DAYS)):  # in the order of time, as real runs lie on the disk
        insert_runs(database, _DAILY_SLOTS.format(ago=ago))
    insert_runs(database, _BUSY_SLOTS.format(count=BUSY_RUNS * size, name=BUSY_TASK))
    with database.transaction():
        database.execute("SET LOCAL session_replication_role = replica")
        database.execute("UPDATE tasks SET run_count = %s WHERE name = %s", [BUSY_RUNS * size, BUSY_TASK])
        database.execute(_AGE_NEW_TASKS)
    for statement in ("DROP TABLE new_tasks", _INSERT_ATTEMPTS, _UPDATE_ROLLUPS, "VACUUM ANALYZE"):
        database.execute(statement)
