"""The open incidents of 0.8.0 have no subject, and the note of a failed call may hide their crash."""

import uuid

import pytest
from support.shards import connect
from support.stores import DATABASE, new_database

from app.monitoring import incidents
from deploy import restore

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

RUN = """
    INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at)
    VALUES (%(id)s, %(id)s, now(), 'a', 'debug.echo', 'default', 'manual', 0, %(state)s, 1, now())
"""
INCIDENT = """
    INSERT INTO incidents (id, task_id, task_name, kind, run_id, note, occurrences, opened_at, last_seen_at, changed_at)
    VALUES (%(id)s, %(id)s, %(state)s, 'failed', %(id)s, 'The Celery call resize failed.', 1, now(), now(), now())
"""


def test_an_incident_that_a_failed_run_has_opened_keeps_that_subject():
    with new_database(f"{DATABASE}_incidents") as url:
        restore.migrate(url, "0149")
        with connect(url) as connection:
            for state in ("failed", "succeeded"):
                values = {"id": uuid.uuid4(), "state": state}
                connection.execute(RUN, values)
                connection.execute(INCIDENT, values)
        restore.migrate(url)
        with connect(url) as connection:
            query = f"SELECT task_name, {incidents.SUBJECT}, {incidents.CALL_FAILED_LAST} FROM incidents"
            assert set(connection.execute(query)) == {
                ("failed", "failed_run", True),
                ("succeeded", "failed_call", True),
            }
