"""A realistic day of data for screenshots and browser tests: 57 tasks, 3 of them with problems, and their runs.

`fill` needs an empty, migrated database. `add_outages` turns the day into a bad one.
"""

import json
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import text

from app import db, forecast, schemas
from app.access.actors import Actor
from app.enums import IncidentKind, Role, Via
from app.monitoring import causes, incidents
from app.monitoring.statistics import rollups
from app.runs import limits
from app.tasks import lifecycle
from app.tasks.pauses import pausing
from punctual.execution import output

DOWN = {"type": "ConnectionError", "message": "payment gateway: 503 Service Unavailable (request id req_8fK2mQ91)"}
DENIED = {
    "type": "ProgramFailed",
    "message": "gzip: /var/log/app.log: Permission denied (rotate-logs ended with code 13)",
    "traceback": None,
}
MISSING = {"type": "HTTPError", "message": "HTTP 404: no such report", "traceback": None}
TIMEOUT = {"type": "Timeout", "message": "no answer within 30 s", "traceback": None}
WORK = (
    ("import", 600, 6.0),
    ("export", 900, 3.0),
    ("clean up", 3600, 1.2),
    ("report", 7200, 9.0),
    ("check quotas", 300, 0.3),
    ("send reminders", 1800, 2.0),
    ("archive", 14400, 15.0),
)
TRACE = """Traceback (most recent call last):
  File "/srv/billing/cards.py", line 41, in retry
    response = gateway.charge(card, amount)
  File "/srv/billing/gateway.py", line 88, in charge
    response.raise_for_status()
ConnectionError: payment gateway: 503 Service Unavailable (request id req_8fK2mQ91)
"""

# name, seconds between runs, seconds that a run takes, seconds since its first failure, error
TASKS: list[tuple[str, int, float, int, dict[str, Any] | None]] = [
    ("billing: retry declined cards", 45, 0.4, 540, DOWN | {"traceback": TRACE}),
    ("platform: rotate logs", 180, 0.2, 4300, DENIED),
    ("search: synonyms from the editors", 720, 2.5, 18000, MISSING),
    ("search: rebuild index products", 600, 30, 0, None),
    ("data: train-recommendations-model-v3-with-embeddings-and-a-long-name", 3600, 40, 0, None),
    ("platform: status page ping", 60, 0.1, 0, None),
    ("platform: gc registry", 900, 25, 0, None),
    ("warehouse: stock sync Łódź", 300, 3, 0, None),
    ("crm: 顧客データの同期", 300, 4, 0, None),
    ("billing: exchange rates", 900, 0.8, 0, None),
    *(
        (f"{team}: {work}", every, took, 0, None)
        for team in ("billing", "crm", "search", "data", "warehouse", "mail")
        for work, every, took in WORK
    ),
    *((f"platform: check certificate {number}", 3600, 0.5, 0, None) for number in range(1, 6)),
]

TARGET = text("""
    INSERT INTO targets (name, queue, signature, documentation, last_seen_at)
    VALUES ('debug.echo', 'default', '(*args, **kwargs)', 'Returns its arguments.', now() + interval '1 d')
    ON CONFLICT (name) DO UPDATE SET last_seen_at = excluded.last_seen_at
""")
RUNS = text("""
    INSERT INTO runs (
        id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt, worker,
        fired_at, published_at, started_at, attempt_started_at, finished_at, result, error
    )
    SELECT
        gen_random_uuid(), id, slot, name, target, queue, 'schedule', 0,
        CASE WHEN failed THEN 'failed' ELSE 'succeeded' END, CASE WHEN failed THEN 'error' END, 1, 'worker@app-2',
        slot, slot, slot + late, slot + late, slot + late + took,
        CASE WHEN NOT failed THEN '{"imported": 200}'::jsonb END,
        CASE WHEN failed THEN CAST(:error AS jsonb) END
    FROM (
        SELECT
            tasks.*, slot, (0.004 + random() * 0.05) * interval '1 s' AS late,
            :took * (0.8 + random() * 0.5) * interval '1 s' AS took,
            slot > :now - :broken OR random() < 0.002 AS failed
        FROM tasks, generate_series(:now - interval '1 day' + :offset, :now - :took * interval '2 s', :every) AS slot
        WHERE name = :name
    ) AS past
""")
RETRIES = text("""
    WITH runs_with_retries AS (
        UPDATE runs
        SET attempt = 3,
            attempt_started_at = started_at + interval '25.9 s',
            finished_at = started_at + interval '26.4 s'
        WHERE task_name = :name AND state = 'failed'
        RETURNING id, scheduled_for, started_at, error
    ),
    past AS (
        INSERT INTO attempts (run_id, scheduled_for, attempt, worker, started_at, finished_at, outcome, error)
        SELECT
            id, scheduled_for, number, 'worker@app-2', started_at + wait, started_at + wait + interval '0.4 s',
            'error', error
        FROM runs_with_retries, (VALUES (1, interval '0 s'), (2, interval '8.4 s')) AS attempts (number, wait)
    )
    INSERT INTO output (run_id, scheduled_for, attempt, part, start, content)
    SELECT id, scheduled_for, number, 0, 0, :printed FROM runs_with_retries, generate_series(1, 3) AS number
""")
PRINTED = "".join(
    output.new_mark(seconds, stream) + line + "\n"
    for seconds, stream, line in (
        (0.01, "info", "loading 200 declined cards"),
        (0.38, "stdout", "POST https://pay.example.com/v2/charges → 503"),
        (0.39, "error", "payment gateway: 503 Service Unavailable"),
    )
)
LEARN = text("""
    INSERT INTO durations (task_id, target, seconds, runs, newest, computed_at)
    SELECT id, target, :took, 8, :now, :now FROM tasks WHERE name = :name
""")


def fill() -> None:
    """Create the tasks with their runs of the last 24 hours, incidents, statistics and processes."""
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        now = db.now(session)
        session.execute(TARGET)
        offsets = [timedelta(seconds=number * 37 % task[1]) for number, task in enumerate(TASKS)]
        bodies = [_body(*task[:2], now + offset) for task, offset in zip(TASKS, offsets, strict=True)]
        tasks = lifecycle.create_many(session, now, [schemas.TaskSchema().load(body) for body in bodies])
        for offset, (name, every, duration, broken, error) in zip(offsets, TASKS, strict=True):
            fields = {"name": name, "now": now, "every": timedelta(seconds=every), "took": duration, "offset": offset}
            db.execute(
                session,
                RUNS,
                fields
                | {
                    "broken": timedelta(seconds=broken),
                    "error": json.dumps(error or TIMEOUT),
                },
            )
            db.execute(session, LEARN, {"name": name, "now": now, "took": duration})
    with db.transaction() as session:
        db.execute(session, RETRIES, {"name": TASKS[0][0], "printed": PRINTED})
        for task, (_, every, _, broken, error) in zip(tasks, TASKS, strict=True):
            if error:
                _report(session, now, task.id, timedelta(seconds=broken), timedelta(seconds=every))
        pausing.pause(session, now, tasks[-1].id, "Waits for the new certificate authority.")
        session.execute(PAUSE, {"id": tasks[2].id})
        incidents.report(session, IncidentKind.PAUSED, [incidents.Problem(task_id=tasks[2].id, note=PAUSE_REASON)])
        session.execute(START, {"names": [TASKS[3][0], TASKS[4][0], TASKS[6][0]]})
        session.execute(NODES)
        session.execute(MINUTES)
    forecast.store()
    more = True
    while more:
        with db.transaction() as session:
            more = rollups.update(session, db.now(session))[1]


def _body(name: str, every: int, anchor: datetime) -> dict[str, Any]:
    return {
        "name": name,
        "target": "debug.echo",
        "kwargs": {"limit": 200},
        "labels": {"team": name.partition(":")[0]},
        "schedule": {"type": "interval", "every": every, "anchor": anchor.isoformat()},
        "retry": {"max_attempts": 3 if every == TASKS[0][1] else 1},
    }


def _report(session: Any, now: datetime, task_id: Any, broken: timedelta, every: timedelta) -> None:
    slot = now - broken
    problem = incidents.Problem(task_id=task_id, slot=slot, last_slot=now, count=max(1, broken // every))
    incidents.report(session, IncidentKind.FAILED, [problem])
    session.execute(FIRST, {"id": task_id, "slot": slot})


FIRST = text("""
    UPDATE incidents
    SET opened_at = :slot,
        run_id = (SELECT id FROM runs WHERE task_id = :id AND scheduled_for > :slot ORDER BY scheduled_for LIMIT 1),
        scheduled_for = (SELECT min(scheduled_for) FROM runs WHERE task_id = :id AND scheduled_for > :slot),
        last_slot = (SELECT max(scheduled_for) FROM runs WHERE task_id = :id)
    WHERE task_id = :id
""")
PAUSE_REASON = "2 runs in a row failed"
PAUSE = text("""
    UPDATE tasks SET state = 'paused', auto_pause_reason = :reason, next_run_at = NULL WHERE id = :id
""").bindparams(reason=PAUSE_REASON)
START = text("""
    UPDATE runs SET state = 'running', finished_at = NULL, result = NULL, attempt_started_at = now() - interval '19 s'
    WHERE (id, scheduled_for) IN (
        SELECT DISTINCT ON (task_id) id, scheduled_for FROM runs
        WHERE task_name = ANY(:names) ORDER BY task_id, scheduled_for DESC
    )
""")
NODES = text("""
    INSERT INTO nodes (name, kind, started_at, seen_at, details) VALUES
    ('beat@app-1', 'beat', now() - interval '3 d', now() + interval '1 d', '{"role": "active", "buckets": [0, 2, 4, 6, 8, 10, 12, 14], "last_tick_age": 0.1, "problems": {"undeclared_queues": [], "invalid_entries": []}}'),
    ('beat@app-2', 'beat', now() - interval '3 d', now() + interval '1 d', '{"role": "active", "buckets": [1, 3, 5, 7, 9, 11, 13, 15], "last_tick_age": 0.1, "problems": {"undeclared_queues": [], "invalid_entries": []}}'),
    ('worker@app-2', 'worker', now() - interval '3 d', now() + interval '1 d', '{"queues": ["default"], "processes": 8, "most": 8, "running": 3, "versions": {"celery": "5.7"}}')
""")  # noqa: E501
MINUTES = text("""
    INSERT INTO rollups (start)
    SELECT DISTINCT date_trunc('minute', scheduled_for) FROM runs
    ON CONFLICT DO NOTHING
""")

OUTAGES: list[tuple[str, tuple[str, ...], dict[str, str], str]] = [
    ("reports: ", ("stock value", "churn", "monthly invoices of all subsidiaries"), {"queue": "reports"}, "queued"),
    ("crm: sync ", ("contacts", "accounts", "leads"), {}, "failed"),
    ("news: ", ("letter", "bounces"), {"limit": "mail-gateway"}, "pending"),
]
"""Prefix and names of tasks, their special fields, and the state of their runs."""

BUSY = {"type": "UnexpectedStatus", "message": "POST https://api.crm.example/v3/sync answered 503: busy"}
BUSY["cause"] = "https://api.crm.example answers 503"
ADD_RUNS = text("""
    INSERT INTO runs (
        id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt, fired_at,
        published_at, started_at, attempt_started_at, finished_at, error, "limit", waits_for
    )
    SELECT
        gen_random_uuid(), id, slot, name, target, queue, 'schedule', 0, :state, CASE WHEN ended THEN 'error' END, 1,
        slot, slot, CASE WHEN ended THEN slot END, CASE WHEN ended THEN slot END,
        CASE WHEN ended THEN slot + interval '1 s' END, CASE WHEN ended THEN CAST(:error AS jsonb) END, "limit",
        CASE WHEN "limit" IS NOT NULL THEN 'limit' END
    FROM tasks, generate_series(:now - interval '20 min', :now - interval '1 min', interval '2 min') AS slot,
        (SELECT :state = 'failed' AS ended) AS run
    WHERE name LIKE :prefix || '%'
""")


def add_outages() -> None:
    """Add a queue without a worker, a host that fails, a full limit, and a task that a person paused."""
    failed, late = IncidentKind.FAILED, IncidentKind.LATE
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        now = db.now(session)
        limits.save(session, now, "mail-gateway", {"concurrency": 2, "per_second": 5})
        bodies = [_body(prefix + name, 120, now) | more for prefix, names, more, _ in OUTAGES for name in names]
        tasks = lifecycle.create_many(session, now, [schemas.TaskSchema().load(body) for body in bodies])
        for prefix, _, _, state in OUTAGES:
            error = json.dumps(BUSY | {"traceback": None})
            db.execute(session, ADD_RUNS, {"now": now, "prefix": prefix, "state": state, "error": error})
        period = {"slot": now - timedelta(minutes=20), "last_slot": now, "count": 10}
        for kind, prefix, cause in (
            (late, "reports: ", causes.no_worker("reports")),
            (failed, "crm: sync ", causes.of_failure(BUSY)),
        ):
            affected = [task for task in tasks if task.name.startswith(prefix)]
            problems = [incidents.Problem(task_id=task.id, cause=cause, **period) for task in affected]
            incidents.report(session, kind, problems)
    operator = Actor(id="on-call", name="on-call", role=Role.OPERATOR, via=Via.PAGE)
    with db.transaction(actor=operator) as session:
        pausing.pause(session, db.now(session), tasks[-1].id, "The provider migrates its servers until Friday.")


if __name__ == "__main__":
    fill()
