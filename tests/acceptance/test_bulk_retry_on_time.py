"""Thousands of old runs are retried on real processes while a task stays due every two seconds."""

from datetime import UTC, datetime, timedelta

import httpx
import psycopg
import pytest
from support.stores import ON_ONE_BROKER, poll

pytestmark = [pytest.mark.promise, ON_ONE_BROKER]

FAILED = """
    INSERT INTO runs (
        id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt, fired_at,
        started_at, attempt_started_at, finished_at
    )
    SELECT
        gen_random_uuid(), id, slot, name, target, queue, 'schedule', 0, 'failed', 'error', 1, slot, slot, slot, slot
    FROM tasks, generate_series(now() - interval '3 h', now() - interval '1 h', interval '0.72 s') AS slot
    WHERE id = %s
"""


def test_due_runs_stay_on_time_while_ten_thousand_old_ones_are_retried(stack, task_of):
    """Meanwhile the worker is replaced by a smaller one, whose processes the retried runs must not fill."""
    poll(stack.start("worker", options="--concurrency=16").ready, within=60, every=0.1)
    poll(lambda: any(each["processes"] == 16 for each in stack.api.get("/cluster").json()["workers"]), within=10)
    old = task_of(target="debug.sleep", kwargs={"seconds": 5}, schedule={"type": "interval", "every": 86_400})
    due = task_of(target="debug.sleep", kwargs={"seconds": 0.5}, schedule={"type": "interval", "every": 2})
    with psycopg.connect(stack.env["DATABASE_URL"].replace("+psycopg", "")) as connection:
        assert connection.execute(FAILED, [old["id"]]).rowcount > 10_000
    answer = stack.api.post("/runs/bulk/retry", json={"task_id": old["id"]}, timeout=30)
    assert (answer.status_code, answer.json()["runs"]) == (httpx.codes.OK, 10_000)
    stack.stop("worker")
    poll(stack.start("worker", options="--concurrency=2").ready, within=60, every=0.1)
    since = (datetime.now(UTC) + timedelta(seconds=10)).isoformat()  # runs that no worker could start are late

    def due_runs():
        runs = stack.runs(due, since=since, state="succeeded")
        return runs if len(runs) >= 10 else None

    assert max(run["lateness_ms"] for run in poll(due_runs, within=60, every=1)) < 10_000
    assert stack.runs(old, state="succeeded")
