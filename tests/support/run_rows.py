"""Creates, changes and reads the rows of runs without a worker."""

from datetime import timedelta

import pytest
from sqlalchemy import insert, select, text

from app import db
from app.enums import Reason
from app.models import Attempt, Node, Run
from app.runs import limits
from app.tasks import lifecycle
from support import executor
from support.firing import fire

ERROR = {"type": "RuntimeError", "message": "no", "traceback": None}


RETRY = {"backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}


@pytest.fixture
def reference(fields, postbox):
    """The reference of a queued run with three attempts."""
    with db.transaction() as session:
        task = lifecycle.create(
            session, db.now(session), fields(schedule={"type": "now"}, retry={"max_attempts": 3} | RETRY)
        )
    fire(postbox.publish, [task.id])
    return postbox.sent[-1].reference


def do(function, *args, **options):
    with db.transaction() as session:
        return function(session, *args, **options)


def reread(reference):
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.id == reference.run)).one()


def kept(reference):
    with db.transaction() as session:
        attempts_ = session.scalars(select(Attempt).where(Attempt.run_id == reference.run).order_by(Attempt.attempt))
        return list(attempts_)


def failing(reference, **options):
    return do(executor.fail, reference, Reason.ERROR, ERROR, **options)


def fail_runs(task, count):
    """Record failed runs of a task, one for each of the last `count` seconds before the last hour."""
    with db.transaction() as session:
        session.execute(
            text("""
                INSERT INTO runs (
                    id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, reason, attempt,
                    fired_at, started_at, attempt_started_at, finished_at, error, "limit"
                )
                SELECT
                    gen_random_uuid(), tasks.id, slot, name, target, queue, 'schedule', 0, 'failed', 'error', 1,
                    slot, slot, slot, slot, '{"type": "E", "message": "m", "traceback": null}', "limit"
                FROM tasks, generate_series(1, :count) AS n,
                    LATERAL (SELECT date_trunc('second', now()) - interval '1 hour' - n * interval '1 s' AS slot) AS at
                WHERE tasks.id = :task
            """),
            {"task": task.id, "count": count},
        )


def add_worker(processes, queue="default"):
    with db.transaction() as session:
        now = db.now(session)
        details = {"queues": [queue], "processes": processes}
        node = {"name": "worker@host", "kind": "worker", "started_at": now, "details": details}
        session.execute(insert(Node).values(seen_at=now + timedelta(days=1), **node))


def put(name="crm", concurrency=None, per_second=None):
    with db.transaction() as session:
        return limits.save(session, db.now(session), name, {"concurrency": concurrency, "per_second": per_second})
