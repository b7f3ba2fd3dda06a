"""No table grows without limit."""

from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import TIMESTAMP, inspect, text
from support.past_runs import count, record

from app import clock, db
from app.enums import NodeKind
from app.messages import RunReference
from app.monitoring import nodes
from app.runs import attempts
from beat.chores import repairs, rescue, upkeep
from beat.routines import retention

NOT_AGED = {
    "forecasts": "has one row",
    "limits": "clients delete them",
    "machines": "a beat deletes the row of a removed machine, see test_rules_of_machines.py",
    "calendars": "clients delete them",
    "due_followers": "a beat replaces each row with a run",
    "due_reports": "a beat deletes each row within a minute, see test_rules_of_run_reports.py",
    "last_successes": "a row is deleted with that of its task, see test_rules_of_last_successes.py",
    "outgoing_outcomes": "a beat delivers each row to another shard",
    "followed_tasks": "a beat deletes a row when its followers are gone, see tests/integration/shards",
    "shard_membership": "has one row at most",
    "punctual_version": "has one row",
    "survey": "has one row",
    "unchecked_tasks": "a beat deletes each row when it checks the task",
    "clock": "has one row",
    "write_probe": "has one row",
    "signing_key": "has one row",
}

ONCE = {"target": "debug.echo", "schedule": {"type": "once", "at": "2090-01-01T00:00:00Z"}}


LEFT_BEHIND = {
    "heartbeats": ("worker, seen_at", "name, now()"),
    "nodes": ("name, kind, started_at, seen_at, details", "name, 'worker', now(), now(), '{}'"),
    "vanished_nodes": (
        "name, kind, started_at, seen_at, queues, known_hosts",
        "name, 'worker', now(), now(), '[]', '[]'",
    ),
    "targets": ("name, queue, signature, documentation, last_seen_at", "name, 'default', '()', '', now()"),
    "rollups": ("start, open", "date_trunc('minute', now()), false"),
    "incidents": (
        "id, task_id, task_name, kind, occurrences, opened_at, last_seen_at, changed_at, closed_at",
        "gen_random_uuid(), task, name, 'failed', 1, now(), now(), now(), now()",
    ),
    "task_versions": (
        "task_id, version, definition, replacement, replaced_at, replaced_by",
        "task, 1, '{}', '{}', now(), name",
    ),
    "durations": ("task_id, target, seconds, runs, newest, computed_at", "task, 'debug.echo', 1, 1, now(), now()"),
    "sources": ("name, scope, holder, lease_until, version, compared_at", "name, '{}', name, now(), 0, now()"),
    "source_entries": (
        "task_id, source, key, digest, task_version, is_enabled, is_static, is_missing, count_offset, written_count",
        "task, name, name, '', 1, false, false, false, 0, 0",
    ),
    "source_gates": ("source, reported_at, watched_at, held_until", "name, now(), now(), now()"),
    "offers": ("digest, content, app_queues, seen_at", "name, '{}', '[]', now()"),
    "obstacles": ("task_id, kind, message, remedy, since", "task, 'no_worker', '', '', now()"),
    "long_output": ("run_id, attempt, start, size, task_id, content, stored_at", "task, 1, 0, 0, task, '', now()"),
    "app_queues": ("name, created_at, seen_at", "name, now(), now()"),
}
"""For each table, the columns and values of a row that is no longer in use."""


def use_for_a_year(client, year):
    """Add rows to every table, as in a year of use. None of them is in use any longer."""
    task = client.post("/api/v1/tasks", json=ONCE, headers={"Idempotency-Key": f"year-{year}"}).json
    record(task["id"], [clock.now()])
    key = client.post("/api/v1/keys", json={"name": "k", "role": "viewer"}).json
    assert client.delete(f"/api/v1/keys/{key['id']}").status_code == 204
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'completed', next_run_at = NULL WHERE id = :id"), task)
        names = {"task": task["id"], "name": f"gone-{year}"}
        parameters = "(SELECT CAST(:task AS uuid) AS task, CAST(:name AS text) AS name) AS given"
        for table, (columns, values) in LEFT_BEHIND.items():
            session.execute(text(f"INSERT INTO {table} ({columns}) SELECT {values} FROM {parameters}"), names)


def tables():
    """Return the columns with times of every table, including tables of future migrations."""
    with db.transaction() as session:
        inspector = inspect(session.connection())
        partitions = "SELECT inhrelid::regclass::text FROM pg_inherits"
        names = {*inspector.get_table_names()} - {*session.scalars(text(partitions))} - NOT_AGED.keys()
        return {
            name: [column["name"] for column in inspector.get_columns(name) if isinstance(column["type"], TIMESTAMP)]
            for name in names
        }


def counts(names):
    return {name: count(name) for name in sorted(names)}


@pytest.mark.slow
def test_no_table_grows_from_year_to_year(client, postbox):
    aged = tables()
    after_year = []
    for year in range(4):
        before = counts(aged)
        use_for_a_year(client, year)
        unused = {name for name, number in counts(aged).items() if number <= before[name]}
        assert unused == set(), "give these tables a row in `live`, and a retention rule"
        with db.transaction() as session:
            for name, columns in aged.items():
                # The years have different lengths, so that no row conflicts with one of the year before.
                moved = ", ".join(f"{column} = {column} - interval '{366 + year} days'" for column in columns)
                if moved:  # search terms have no time, and are deleted with their task
                    session.execute(text(f"UPDATE {name} SET {moved}"))
        maintain(postbox)
        after_year.append(counts(aged))
    assert after_year[-1] == after_year[-2]


def maintain(postbox):
    """Run everything that deletes old rows, while a beat and a worker are present."""

    def announce():
        with db.transaction() as session:
            nodes.announce(session, NodeKind.BEAT, "beat", timedelta(0), {})
            session.execute(text("UPDATE targets SET last_seen_at = now() WHERE name = 'debug.echo'"))
        return upkeep.TurnResult()

    attempts.renew("worker", [RunReference(task=uuid4(), run=uuid4(), slot=clock.now(), attempt=1)])
    for chore in upkeep.Chores(postbox, announce).all + repairs.Repairs(postbox).all + rescue.Rescue(postbox).all:
        if chore.name.startswith("forget_") or chore.name in {"announce", "learn_durations", "seal_audit"}:
            while chore.step().more:
                pass
    retention.RetentionJob().delete_expired()
