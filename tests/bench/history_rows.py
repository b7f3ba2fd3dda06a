"""The rows that belong to the tasks and runs of `bench.history`. Each table has them for as long as it keeps them."""

import json
from datetime import datetime
from typing import Any

import psycopg
from psycopg import sql
from psycopg.rows import dict_row

from app.access import audit_log
from bench import environment, population

OPEN_INCIDENTS = 20
"""The newest failed reminders. The incidents of all other failures are closed."""

ENTRIES_PER_COPY = 20_000

TERMS = """
    INSERT INTO task_terms
    SELECT * FROM compute_task_terms(ARRAY(SELECT id FROM tasks WHERE target NOT LIKE 'punctual.%' ORDER BY created_at))
"""

ROWS = {
    "attempts": """
        INSERT INTO attempts (run_id, scheduled_for, attempt, worker, started_at, finished_at, outcome, error)
        SELECT id, scheduled_for, 1, worker, started_at, finished_at, 'error', error FROM runs WHERE state = 'failed'
    """,
    "output": """
        INSERT INTO output (run_id, scheduled_for, attempt, part, start, content)
        SELECT id, slot, 1, 0, 0, 'sent to ' || name || chr(10) FROM planned_runs WHERE draw < 10
    """,
    # one task in a hundred takes long
    "durations": """
        INSERT INTO durations (task_id, target, seconds, runs, newest, computed_at)
        SELECT id, target, CASE WHEN hashtext(name) % 100 = 0 THEN 30 ELSE 0.02 END, least(run_count, 8), last_run_at,
            last_run_at + interval '1 min'
        FROM tasks WHERE last_run_at IS NOT NULL AND state <> 'deleted' AND target NOT LIKE 'punctual.%'
    """,
    "incidents": """
        INSERT INTO incidents (id, task_id, task_name, kind, run_id, scheduled_for, cause, occurrences, opened_at,
            last_seen_at, last_slot, changed_at, notify_pending, notified, closed_at, resolution)
        SELECT md5(id::text)::uuid, task_id, name, 'failed', id, slot, 'crm cannot be resolved', 1, slot, slot,
            slot, slot, false, 'nothing', CASE WHEN NOT is_open THEN slot + interval '4 min' END,
            CASE WHEN NOT is_open THEN 'dismissed' END
        FROM (
            SELECT *, row_number() OVER (ORDER BY name LIKE 'daily-%', slot DESC) <= {open_incidents}
                AND name NOT LIKE 'daily-%' AND slot > {now} - interval '29 days' AS is_open
            FROM planned_runs WHERE draw = 0 AND slot > {now} - interval '89 days'
        ) AS failed
        ORDER BY slot
    """,
    # Each run started 50 ms late, which is bucket 41 of the histogram.
    "rollups": """
        INSERT INTO rollups (start, open, computed_at, searched_at, succeeded, failed, started, on_time, worst,
            histogram)
        SELECT start, false, start + interval '3 min', start + interval '3 min', coalesce(runs - failed, 0),
            coalesce(failed, 0), coalesce(runs, 0), coalesce(runs, 0), CASE WHEN runs > 0 THEN interval '50 ms' END,
            jsonb_strip_nulls(jsonb_build_object('41', runs))
        FROM generate_series(
            date_trunc('minute', {now} - interval '89 days'), {now} - interval '3 min', interval '1 min'
        ) AS start
        LEFT JOIN (
            SELECT date_trunc('minute', slot) AS start, count(*) AS runs, count(*) FILTER (WHERE draw = 0) AS failed
            FROM planned_runs WHERE slot > {now} - interval '90 days' GROUP BY 1
        ) AS counted USING (start)
        ORDER BY start
    """,
    "task_versions": """
        INSERT INTO task_versions (task_id, version, definition, replacement, replaced_at, replaced_by)
        SELECT id, 1,
            jsonb_build_object('name', name, 'description', description, 'labels', labels, 'target', target,
                'args', args, 'kwargs', kwargs, 'queue', queue, 'schedule', schedule, 'priority', 4),
            jsonb_build_object('priority', priority), updated_at, 'shop'
        FROM tasks WHERE name LIKE 'daily-%' ORDER BY updated_at
    """,
    "saved_responses": """
        INSERT INTO saved_responses (route, key, digest, response, created_at)
        SELECT 'POST /api/v1/tasks', id, md5(id::text), jsonb_build_object('id', id), {now} - random() * interval '20 h'
        FROM planned_tasks WHERE n % 100 = 0
    """,
}

CHANGES = """
    SELECT to_char(at, 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"') AS at, action, id::text AS subject_id,
        name AS subject_name, target
    FROM (
        SELECT created_at AS at, 'create' AS action, id, name, target FROM tasks
        UNION ALL
        SELECT updated_at, 'change', id, name, target FROM tasks WHERE name LIKE 'daily-%'
    ) AS changes
    WHERE at > {now} - interval '399 days' AND target NOT LIKE 'punctual.%'
    ORDER BY changes.at
"""

ACTOR = {"actor": "shop", "actor_name": "shop", "via": "api", "address": "127.0.0.1", "subject": "task"}


def add_terms() -> None:
    """Add the search terms of the tasks, on a connection of its own."""
    with environment.connection() as connection, population.loading(connection, "task_terms"):
        connection.execute(TERMS)


def add(connection: psycopg.Connection[Any], now: datetime) -> None:
    """Add the rows. The connection must have the temporary tables `planned_tasks` and `planned_runs`."""
    connection.execute("TRUNCATE rollups")  # a beat creates them without any task
    for table, insert in ROWS.items():
        with population.loading(connection, table):
            connection.execute(insert.format(now=sql.quote(now), open_incidents=OPEN_INCIDENTS))
    with population.loading(connection, "audit"):
        _add_audit_log(connection, now)


def _add_audit_log(connection: psycopg.Connection[Any], now: datetime) -> None:
    """Add the entries with an intact chain of hashes."""
    position, previous = 0, audit_log.FIRST_PREVIOUS
    with connection.cursor("changes", row_factory=dict_row) as changes:
        changes.execute(CHANGES.format(now=sql.quote(now)))
        while entries := changes.fetchmany(ENTRIES_PER_COPY):
            for entry in entries:
                position += 1
                entry.update(ACTOR, id=position, position=position, previous=previous)
                entry.update(_changed_fields(entry["action"], entry["subject_name"], entry.pop("target")))
                entry["hash"] = previous = audit_log.digest(entry)
            _copy(connection, entries)
    connection.execute("SELECT setval(pg_get_serial_sequence('audit', 'id'), %s)", [position])


def _changed_fields(action: str, name: str, target: str) -> dict[str, Any]:
    if action == "create":
        return {"before": None, "after": {"name": name, "target": target, "state": "active"}}
    return {"before": {"priority": 4}, "after": {"priority": 5}}


def _copy(connection: psycopg.Connection[Any], entries: list[dict[str, Any]]) -> None:
    with connection.cursor() as cursor, cursor.copy(f"COPY audit ({', '.join(entries[0])}) FROM STDIN") as copy:
        for entry in entries:
            copy.write_row([json.dumps(value) if isinstance(value, dict) else value for value in entry.values()])
