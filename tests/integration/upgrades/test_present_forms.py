"""Migration 0152 converts the rows of earlier releases. It starts from the database of 0.9.0, with old rows added."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
import releases
from psycopg.types.json import Jsonb
from support.stores import DATABASE, new_database

from app.broker.apps.deferred_calls import DeferredCall
from deploy.server.backups import backup, restore

pytestmark = [pytest.mark.thorough, pytest.mark.real_clock, pytest.mark.usefixtures("template")]

RELEASE = "2bbd09d"
EXPECTED = releases.expected(RELEASE)
TABLES = ("tasks", "runs", "incidents", "calendars", "obstacles")


class Stored:
    def __init__(self, url, connection):
        self.url, self.execute = url, connection.execute

    def migrate(self):
        restore.migrate(self.url)

    def column(self, query, *parameters):
        return [row[0] for row in self.execute(query, parameters)]

    def rows(self):
        return {table: set(self.column(f"SELECT CAST({table} AS text) FROM {table}")) for table in TABLES}


@pytest.fixture
def stored():
    with new_database(f"{DATABASE}_forms") as url:
        releases.load(RELEASE, url)
        with backup.connection(url) as connection:
            yield Stored(url, connection)


def test_a_second_conversion_changes_nothing(stored):
    stored.execute("UPDATE incidents SET subject = NULL")
    definitions = stored.column("""
        SELECT pg_get_functiondef(oid) FROM pg_proc WHERE starts_with(proname, 'note_') OR proname = 'delete_task_rows'
        UNION ALL
        SELECT 'ALTER TABLE runs DROP CONSTRAINT ck_runs_reason, ADD CONSTRAINT ck_runs_reason '
            || pg_get_constraintdef(oid)
        FROM pg_constraint WHERE conname = 'ck_runs_reason' AND conrelid = CAST('runs' AS regclass)
    """)
    stored.migrate()
    converted = stored.rows()
    for definition in definitions:  # a migration checks that they fit the revision
        stored.execute(definition)
    stored.execute("UPDATE punctual_version SET version_num = '0151'")
    stored.migrate()
    assert stored.rows() == converted


def test_incidents_get_the_subjects_that_0_9_0_has_shown_also_in_several_batches(stored):
    stored.execute("UPDATE incidents SET subject = NULL")
    copied = "task_id, task_name, kind, note, occurrences, opened_at, last_seen_at, changed_at"
    copies = f"SELECT gen_random_uuid(), now(), {copied} FROM incidents, generate_series(1, 10)"
    stored.execute(f"INSERT INTO incidents (id, closed_at, {copied}) {copies}")
    stored.migrate()
    subjects = dict(stored.execute("SELECT CAST(id AS text), subject FROM incidents").fetchall())
    assert len(subjects) > 1_500
    assert None not in subjects.values()
    assert {id_: subjects[id_] for id_ in EXPECTED["incidents"]} == {
        id_: incident["subject"] for id_, incident in EXPECTED["incidents"].items()
    }


def test_a_subject_that_0_8_0_has_outdated_is_replaced_and_causes_are_reworded(stored):
    failed, slow = (stored.column("SELECT id FROM incidents WHERE kind = %s", kind)[0] for kind in ("failed", "late"))
    change = "UPDATE incidents SET subject = %s, note = %s, cause = %s WHERE id = %s"
    stored.execute(change, ["failed_call", None, "No scheduler was running", failed])
    stored.execute(change, ["late_run", "A run takes longer than notify.slow_after.", "Schedulers were late", slow])
    stored.migrate()
    rows = stored.execute("SELECT subject, cause FROM incidents WHERE id IN (%s, %s) ORDER BY 1", [failed, slow])
    assert rows.fetchall() == [("failed_run", "No beat was running"), ("slow_run", "Beats were late")]


def test_an_undelivered_notification_gets_the_fields_that_its_text_needs(stored):
    [run] = EXPECTED["incidents"][EXPECTED["system_incident"]]["deliveries"]
    [kwargs] = stored.column("SELECT kwargs FROM runs WHERE id = %s", run["run_id"])
    new_fields = {"subject", "description", "timezone"}
    old = {name: value for name, value in kwargs["notice"]["incidents"][0].items() if name not in new_fields}
    changes = {
        "system_task": {},
        "paused_task": {"task_name": "report"},
        "slow_run": {"kind": "late", "why": "A run takes longer than notify.slow_after."},
        "late_run": {"kind": "late", "why": None, "cause": "Schedulers were late"},
        "failed_call": {"kind": "failed", "why": "The Celery call shop.mail failed"},
        "failed_run": {"kind": "failed", "why": "ValueError: 100%"},
        "broker": {"subject": "broker"},
    }
    kwargs["notice"]["incidents"] = [old | change for change in changes.values()]
    stored.execute("UPDATE runs SET state = 'retrying', kwargs = %s WHERE id = %s", [Jsonb(kwargs), run["run_id"]])

    stored.migrate()

    for incident, subject in zip(kwargs["notice"]["incidents"], changes, strict=True):
        incident |= {"subject": subject, "description": "", "timezone": "UTC"}
    kwargs["notice"]["incidents"][3]["cause"] = "Beats were late"
    assert stored.column("SELECT kwargs FROM runs WHERE id = %s", run["run_id"]) == [kwargs]


def test_open_runs_get_their_retry_time_lease_and_host(stored):
    retried, leaseless, waiting, executing, call = stored.column("SELECT id FROM runs WHERE kwargs IS NULL LIMIT 5")

    def reopen(run, values):
        stored.execute(f"UPDATE runs SET finished_at = NULL, state = 'running', {values} WHERE id = %s", [run])

    reopen(retried, "respects_overlap = false, retried_at = NULL")
    reopen(leaseless, "lease_until = NULL, heartbeat_at = now()")
    for run, lease in ((waiting, "1 hour"), (executing, "1 minute")):
        reopen(run, f"time_limit = '300 s', heartbeat_at = now(), lease_until = now() + '{lease}'")
    reopen(call, """target = 'http.request', overflow = NULL, kwargs = '{"url": "https://Shop.example:8443?a=/b"}'""")
    entry = "UPDATE audit SET action = 'retry', subject_id = %s WHERE id = (SELECT max(id) FROM audit) RETURNING at"
    retried_at = stored.column(entry, str(retried))

    stored.migrate()

    def read(expression, run):
        return stored.column(f"SELECT {expression} FROM runs WHERE id = %s", run)

    assert read("retried_at", retried) == retried_at
    assert read("lease_until - heartbeat_at", leaseless) == [timedelta(seconds=3)]
    assert read("time_limit", waiting) + read("time_limit", executing) == [None, timedelta(seconds=300)]
    assert read("overflow", call) == ["host shop.example:8443"]


def test_tasks_get_a_whole_notify_and_lose_an_ended_maintenance(stored):
    empty, short, resumed = stored.column("SELECT id FROM tasks WHERE state = 'active' LIMIT 3")
    paused = EXPECTED["task_with_timed_pause"]
    notify = {"on": ["late"], "webhook": None, "email": ["ops@example.com"]}
    stored.execute("UPDATE tasks SET notify = '{}' WHERE id = %s", [empty])
    stored.execute("UPDATE tasks SET notify = %s WHERE id = %s", [Jsonb(notify), short])
    stored.execute("UPDATE tasks SET maintenance = 'last' WHERE id IN (%s, %s)", [resumed, paused])
    stored.migrate()
    assert stored.column("SELECT notify IS NULL FROM tasks WHERE id = %s", empty) == [True]
    whole = notify | {"channels": [], "after_failures": 1}
    assert stored.column("SELECT notify FROM tasks WHERE id = %s", short) == [whole]
    assert stored.column("SELECT CAST(id AS text) FROM tasks WHERE maintenance IS NOT NULL") == [paused]


def test_a_deferred_call_keeps_its_hidden_arguments_and_the_order_of_its_headers(stored):
    task = EXPECTED["deferred_call"]["id"]
    [text] = stored.column("SELECT call FROM tasks WHERE id = %s", task)
    call = json.loads(text)
    old = call | {"body": '[["***"], {}, {}]', "hidden_body": call["body"]}
    stored.execute("UPDATE tasks SET call = %s WHERE id = %s", [json.dumps(old), task])
    stored.migrate()
    [migrated] = stored.column("SELECT call FROM tasks WHERE id = %s", task)
    assert migrated == text
    assert DeferredCall.from_stored(migrated).shown_arguments() == ([RELEASE], {"language": "français"})


def test_the_obstacles_of_0_6_0_are_checked_again(stored):
    stored.execute("UPDATE survey SET stale_queues = '[]'")
    stored.execute("INSERT INTO obstacles VALUES (%s, 'unknown_target', '', '', now())", [uuid4()])
    assert "no_worker" in stored.column("SELECT kind FROM obstacles")
    assert stored.column("SELECT known_offers FROM survey") != [{}]
    stored.migrate()
    assert stored.execute("SELECT known_offers, stale_queues FROM survey").fetchall() == [({}, ["*"])]
    assert stored.column("SELECT kind FROM obstacles") == ["unknown_target"]


def test_downstream_tasks_that_skip_overlaps_keep_every_result(stored):
    stored.execute("UPDATE tasks SET overlap = 'skip', catchup_policy = 'latest'")
    stored.migrate()
    policies = stored.column("SELECT DISTINCT concat(schedule ->> 'type' = 'after', catchup_policy) FROM tasks")
    assert sorted(policies) == ["flatest", "tall"]


def test_a_timed_pause_is_marked_for_the_maintenance_of_the_upgrade(stored):
    timed, member = stored.column("SELECT id FROM tasks WHERE state = 'active' ORDER BY id LIMIT 2")
    pause = "UPDATE tasks SET state = 'paused', updated_at = clock_timestamp(), {} WHERE id = %s"
    stored.execute(pause.format("resumes_at = '2090-01-01'"), [timed])
    stored.execute(pause.format("note = 'upgrade', maintenance = 'now'"), [member])
    stored.migrate()
    assert stored.column("SELECT next_maintenance FROM tasks WHERE id = %s", timed) == ["upgrade"]
