"""Workers and usual durations of tasks for tests of the forecast."""

from datetime import timedelta
from uuid import UUID

from sqlalchemy import insert, text

from app import db
from app.models import Duration, Node


def add_worker_for_a_day(processes, *queues, name="w", **details):
    """Record a worker that counts as present for a day."""
    with db.transaction() as session:
        now = db.now(session)
        numbers = {"processes": processes, "most": processes}
        details_ = {"queues": list(queues or ("default", "punctual"))} | numbers | details
        session.execute(
            insert(Node).values(
                name=name, kind="worker", started_at=now, seen_at=now + timedelta(days=1), details=details_
            )
        )


def set_duration(task, seconds, runs=8, target="debug.echo"):
    """Store an estimate for the duration of a task's runs."""
    with db.transaction() as session:
        now = db.now(session)
        columns = {"target": target, "seconds": seconds, "runs": runs, "newest": now, "computed_at": now}
        session.execute(insert(Duration).values(task_id=UUID(task["id"]), **columns))


def copy_task(task, count):
    """Add copies of a task, until there are so many."""
    with db.transaction() as session:
        columns = session.scalar(
            text("""
                SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                WHERE attrelid = to_regclass('tasks') AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
                    AND attname NOT IN ('id', 'name')
            """)
        )
        copy = f"""
            INSERT INTO tasks (id, name, {columns})
            SELECT gen_random_uuid(), name || '-' || n, {columns} FROM tasks, generate_series(2, :count) n
            WHERE id = :id
        """
        session.execute(text(copy), {"count": count, "id": task["id"]})


NOON = {"type": "cron", "expression": "0 12 * * *"}


def get_forecast(client, **query):
    answer = client.get("/api/v1/forecast", query_string=query)
    assert answer.status_code == 200, answer.json
    return answer.json
