"""The time to create a page with 100,000 tasks and 1,000,000 runs, in this process and without a browser."""

import os
import re
import statistics
import sys
import time

from flask.testing import FlaskClient
from sqlalchemy import text

from app import clock, db, forecast, schemas
from app.enums import IncidentKind
from app.models import Task
from app.monitoring import incidents
from app.monitoring.statistics import rollups
from app.tasks import lifecycle
from bench import environment, load, scale
from bench.figures import Figure

TEMPLATE_TASKS = scale.pick(200, tiny=10)
"""Tasks with different schedules, each of which is copied."""

COPIES_EACH = scale.pick(500, tiny=2)
RUNS_EACH = 10
REQUESTS_EACH = scale.pick(15, tiny=1)

ADDRESSES = {
    "overview": "/",
    "incidents": "/incidents",
    "tasks": "/tasks",
    "tasks by name": "/tasks?order=name",
    "tasks due next": "/tasks?order=next",
    "tasks like 'model-77-4'": "/tasks?q=model-77-4",
    "tasks like none": "/tasks?q=no-such-task",
    "search of two words": "/tasks?search=77-4+model",
    "search without a match": "/tasks?search=no-such-task",
    "tasks of a label": "/tasks?label=team:7",
    "failing tasks": "/tasks?health=failing",
    "a task": "/tasks/{task}",
    "its form": "/tasks/{task}/edit",
    "new task": "/tasks/new",
    "runs": "/runs",
    "failed runs": "/runs?state=failed",
    "skipped runs": "/runs?state=skipped",
    "a run": "/runs/{run}",
    "forecast": "/forecast",
    "cluster": "/cluster",
}

COPY = """
INSERT INTO tasks ({columns})
SELECT {values} FROM tasks t, generate_series(2, %(copies)s) n
"""
FAILED = "SELECT DISTINCT ON (task_id) * FROM runs WHERE state = 'failed' LIMIT 300"
RUNS = """
INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt, worker,
                  fired_at, published_at, started_at, attempt_started_at, finished_at, error)
SELECT gen_random_uuid(), id, slot, name, target, queue, 'schedule', 0, outcome,
       CASE outcome WHEN 'failed' THEN 'error' WHEN 'skipped' THEN 'overlap' END, 1, 'worker@bench', slot, slot,
       CASE WHEN outcome <> 'skipped' THEN slot + late END, CASE WHEN outcome <> 'skipped' THEN slot + late END,
       slot + late + interval '20 ms',
       CASE outcome WHEN 'failed' THEN '{"type": "ValueError", "message": "no account", "traceback": null}'::jsonb END
FROM (SELECT t.*, now() - (random() * 7 + 0.001) * interval '1 day' AS slot, random() * interval '40 ms' AS late,
             CASE WHEN draw < 0.02 THEN 'failed' WHEN draw < 0.03 THEN 'skipped' ELSE 'succeeded' END AS outcome
      FROM (SELECT id, name, target, queue, random() AS draw FROM tasks, generate_series(1, %(runs)s)) t) r
"""


def pages() -> list[Figure]:
    """Return the median of several requests for each page."""
    with load.running(beats=0):
        pass  # starts a worker, which announces its targets and is not needed afterwards
    fill()
    client = signed_in(os.environ["PUNCTUAL_ADMIN_KEY"])
    ids = {"task": _scalar("SELECT id FROM tasks LIMIT 1"), "run": _scalar("SELECT id FROM runs LIMIT 1")}
    return [_measure_page(client, name, address.format(**ids)) for name, address in ADDRESSES.items()]


def _measure_page(client: FlaskClient, name: str, address: str) -> Figure:
    durations = []
    for _ in range(REQUESTS_EACH):
        started = time.monotonic()
        response = client.get(address)
        durations.append(time.monotonic() - started)
        if response.status_code != 200:
            raise environment.NotReached(f"{address} answered {response.status_code}")
    return Figure(name=f"page: {name}", value=statistics.median(durations) * 1000, unit="ms")


def signed_in(key: str) -> FlaskClient:
    from web import main  # noqa: PLC0415 - reads the settings, which are set only now

    client = main.create_app().test_client()
    token = re.search(r'name="csrf_token" value="([^"]+)"', client.get("/sign-in").text)
    assert token is not None
    client.post("/sign-in", data={"csrf_token": token[1], "key": key})
    return client


def fill(runs: int = RUNS_EACH) -> None:
    """Create the tasks, and `runs` runs of each."""
    now = clock.now()
    schema = schemas.TaskSchema()
    bodies = [
        {
            "name": f"model-{number}",
            "target": load.TARGET,
            "labels": {"team": str(number % 10)},
            "schedule": {"type": "cron", "expression": f"{number % 60} {number % 24} * * *", "timezone": "Europe/Paris"}
            if number % 2
            else {"type": "interval", "every": 3600 + number},
        }
        for number in range(TEMPLATE_TASKS)
    ]
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        lifecycle.create_many(session, now, [schema.load(body) for body in bodies])
    changed_columns = {
        "id": "gen_random_uuid()",
        "name": "t.name || '-' || n",
        "created_at": "t.created_at - n * interval '1 s'",
    }
    names = [column.name for column in Task.__table__.columns]
    copy = COPY.format(
        columns=", ".join(f'"{name}"' for name in names),
        values=", ".join(changed_columns.get(name, f"t.{name}") for name in names),
    )
    with environment.connection() as connection:
        connection.execute(copy, {"copies": COPIES_EACH})
        connection.execute(RUNS, {"runs": runs})
        connection.execute(
            "INSERT INTO rollups (start) SELECT DISTINCT date_trunc('minute', scheduled_for)"
            " FROM runs ON CONFLICT DO NOTHING"
        )
        connection.execute("VACUUM ANALYZE tasks, task_terms")
        connection.execute("VACUUM ANALYZE runs")
    with db.transaction() as session:
        failed = session.execute(text(FAILED)).all()
        problems = [incidents.Problem(task_id=run.task_id, run_id=run.id, slot=run.scheduled_for) for run in failed]
        incidents.report(session, IncidentKind.FAILED, problems)
    forecast.store()
    print("pages: the tables are filled", file=sys.stderr, flush=True)
    end = time.monotonic() + 300
    while _update_rollups() and time.monotonic() < end:
        pass
    print("pages: the rollups are computed", file=sys.stderr, flush=True)


def _update_rollups() -> bool:
    with db.transaction() as session:
        return rollups.update(session, db.now(session))[1]


def _scalar(query: str) -> object:
    with db.statement() as session:
        return session.scalar(text(query))
