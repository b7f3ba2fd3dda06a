"""The permissions of each process in PostgreSQL."""

import sys

import psycopg
import pytest
from sqlalchemy import make_url
from support.store_users import (
    PREFIX,
    connect,
    create_users,
    run,
    urls_for,
)
from support.stores import DATABASE, new_database

from app.runs import transitions
from deploy.server.backups import backup, restore


@pytest.mark.parametrize(
    ("user", "statement"),
    [
        ("web", "DELETE FROM tasks"),
        ("web", "DELETE FROM runs"),
        ("web", "UPDATE runs SET target = 'shell.run'"),
        ("web", "UPDATE runs SET scheduled_for = now()"),
        ("web", "UPDATE runs SET result = '1'"),
        ("web", "UPDATE attempts SET outcome = 'lost'"),
        ("web", "INSERT INTO targets SELECT * FROM targets"),
        ("web", "DELETE FROM nodes"),
        ("web", "DELETE FROM saved_responses"),
        ("web", "DELETE FROM keys"),
        ("web", "UPDATE audit SET action = ''"),
        ("web", "UPDATE audit SET hash = ''"),
        ("web", "INSERT INTO audit (position, previous, hash) VALUES (1, '', '')"),
        ("web", "DELETE FROM audit"),
        ("web", "TRUNCATE audit"),
        ("web", "UPDATE incidents SET notified = 'nothing'"),
        ("web", "DELETE FROM incidents"),
        ("web", "CREATE TABLE mine ()"),
        ("web", "CREATE TEMPORARY TABLE mine ()"),
        ("web", "CREATE SCHEMA mine"),
        ("web", "ALTER TABLE runs ADD mine int"),
        ("web", "DROP TABLE runs"),
        ("web", "DELETE FROM runs_default"),
        ("web", "SELECT FROM runs_default"),
        ("web", "SELECT make_partition('runs', current_date)"),
        ("web", "SELECT recount_tables()"),
        ("web", "SELECT close_months()"),
        ("web", "SELECT detach_month('2020-01-01')"),
        ("web", "SELECT drop_month('2020-01-01')"),
        ("web", "SELECT delete_runs('{{}}', '{{}}')"),
        ("web", "SELECT delete_task_rows('{{}}')"),
        ("web", "SELECT delete_keys()"),
        ("web", "SELECT delete_audit_entries('1 year')"),
        ("web", "DELETE FROM punctual_version"),
        ("web", "CREATE ROLE mine"),
        ("web", "SET ROLE {owner}"),
        ("web", "COPY (SELECT 1) TO PROGRAM 'true'"),
        ("beat", "UPDATE tasks SET args = '[]'"),
        ("beat", "UPDATE tasks SET target = 'shell.run'"),
        ("beat", "DELETE FROM tasks"),
        ("beat", "UPDATE runs SET args = '[]'"),
        ("beat", "DELETE FROM runs"),
        ("beat", "UPDATE targets SET queue = ''"),
        ("beat", "SELECT response FROM saved_responses"),
        ("beat", "INSERT INTO saved_responses SELECT"),
        ("beat", "SELECT FROM keys"),
        ("beat", "UPDATE keys SET id = ''"),
        ("beat", "INSERT INTO audit (action) VALUES ('')"),
        ("beat", "UPDATE audit SET action = ''"),
        ("beat", "DELETE FROM audit"),
        ("beat", "CREATE TABLE runs_2000_01 PARTITION OF runs FOR VALUES FROM ('2000-01-01') TO ('2000-02-01')"),
        ("beat", "CREATE TABLE mine ()"),
        ("beat", "DROP TABLE runs_default"),
        ("beat", "SET ROLE {owner}"),
        ("worker", "DELETE FROM tasks"),
        ("worker", "UPDATE runs SET task_id = task_id"),
        ("worker", "UPDATE runs SET kwargs = NULL"),
        ("worker", "DELETE FROM runs"),
        ("worker", "DELETE FROM attempts"),
        ("worker", "DELETE FROM targets"),
        ("worker", "DELETE FROM saved_responses"),
        ("worker", "DELETE FROM rollups"),
        ("worker", "SELECT * FROM keys"),
        ("worker", "SELECT digest FROM keys"),
        ("worker", "INSERT INTO keys SELECT"),
        ("worker", "UPDATE keys SET role = 'admin'"),
        ("worker", "UPDATE keys SET digest = ''"),
        ("worker", "INSERT INTO audit (position, previous, hash) VALUES (1, '', '')"),
        ("worker", "UPDATE audit SET hash = ''"),
        ("worker", "DELETE FROM audit"),
        ("worker", "UPDATE incidents SET notified = 'nothing'"),
        ("worker", "DELETE FROM incidents"),
        ("worker", "SELECT make_partition('runs', current_date)"),
        ("worker", "SELECT recount_tables()"),
        ("worker", "SELECT close_months()"),
        ("worker", "SELECT detach_month('2020-01-01')"),
        ("worker", "SELECT drop_month('2020-01-01')"),
        ("worker", "SELECT delete_runs('{{}}', '{{}}')"),
        ("worker", "SELECT delete_task_rows('{{}}')"),
        ("worker", "SELECT delete_keys()"),
        ("worker", "SELECT delete_audit_entries('1 year')"),
        ("worker", "CREATE TABLE mine ()"),
        ("worker", "SET ROLE {owner}"),
        ("backup", "UPDATE tasks SET args = '[]'"),
        ("backup", "INSERT INTO keys SELECT"),
        ("backup", "DELETE FROM runs_default"),
        ("backup", "TRUNCATE audit"),
        ("backup", "CREATE TABLE mine ()"),
        ("backup", "CREATE TEMPORARY TABLE mine ()"),
        ("backup", "SELECT make_partition('runs', current_date)"),
        ("backup", "SET ROLE {owner}"),
        ("owner", "CREATE ROLE mine"),
        ("owner", "CREATE DATABASE mine"),
        ("owner", "COPY (SELECT 1) TO PROGRAM 'true'"),
    ],
)
def test_a_role_of_postgresql_may_not(databases, user, statement):
    with connect(databases[user]) as server, pytest.raises(psycopg.errors.InsufficientPrivilege):
        server.execute(statement.format(owner=f"{PREFIX}owner"))


@pytest.mark.parametrize("user", ["beat", "beat_second"])
def test_a_beat_can_read_and_drop_an_old_month(separate_databases, files, user):
    create_users(files, separate_databases["admin"], BEAT_PASSWORD_SECOND="new")
    urls = {"beat": separate_databases["beat"]}
    urls["beat_second"] = make_url(urls["beat"]).set(username=f"{PREFIX}beat_second", password="new")
    with connect(separate_databases["owner"]) as owner:
        for table in ("runs", "attempts", "output"):
            bounds = "FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')"
            owner.execute(f"CREATE TABLE {table}_2020_01 PARTITION OF {table} {bounds}")
    with connect(urls[user]) as beat:
        assert beat.execute("SELECT close_months()").fetchone() == (1,)
        assert beat.execute("SELECT detach_month('2020-01-01')").fetchone() == (True,)
        assert beat.execute("SELECT count(*) FROM runs_2020_01").fetchone() == (0,)  # reading is needed for archives
        beat.execute("SELECT drop_month('2020-01-01')")
        assert beat.execute("SELECT to_regclass('runs_2020_01')").fetchone() == (None,)


def test_the_backup_user_can_make_a_backup_and_the_owner_can_restore_it(databases, files, tmp_path):
    with connect(databases["owner"]) as owner:  # since the permissions were applied
        owner.execute("CREATE TABLE runs_2019_01 PARTITION OF runs FOR VALUES FROM ('2019-01-01') TO ('2019-02-01')")
    backup_path = backup.make_backup(databases["backup"], tmp_path)
    with new_database(f"{DATABASE}_restored") as url:
        urls = urls_for(databases, url)
        create_users(files, url)
        restore.restore(urls["owner"], backup_path)
        with connect(urls["beat"]) as beat, pytest.raises(psycopg.errors.InsufficientPrivilege):
            beat.execute("SELECT delete_task_rows('{}')")
        create_users(files, url)
        with connect(urls["beat"]) as beat:
            assert beat.execute("SELECT delete_task_rows('{}')").fetchone() == (0,)


def test_the_owner_can_upgrade_a_database_that_a_superuser_has_migrated(databases, files):
    with new_database(f"{DATABASE}_taken_over") as url:
        urls = urls_for(databases, url)
        restore.migrate(url, "0141")
        create_users(files, url, ROLES_ONLY="on")
        restore.migrate(urls["owner"])
        create_users(files, url)
        with connect(urls["beat"]) as beat:
            assert beat.execute("SELECT count(*) FROM outgrown_tables()").fetchone() == (0,)


def test_a_process_can_use_its_second_user_while_a_password_is_set_for_it(databases, files):
    second = make_url(databases["worker"]).set(username=f"{PREFIX}worker_second", password="new")
    with pytest.raises(psycopg.OperationalError, match="not permitted to log in"):
        connect(second)
    create_users(files, databases["admin"], WORKER_PASSWORD_SECOND="new")
    with connect(second) as worker:
        assert worker.execute("SELECT current_user").fetchone() == (f"{PREFIX}worker",)
        worker.execute("SELECT FROM tasks")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            worker.execute("DELETE FROM runs")
    # the Compose file passes an empty password if it is not set
    create_users(files, databases["admin"], WORKER_PASSWORD_SECOND="")
    with pytest.raises(psycopg.OperationalError, match="not permitted to log in"):
        connect(second)


@pytest.mark.parametrize(
    ("user", "table", "expected"),
    [
        ("web", "keys", {"SELECT", "INSERT", "UPDATE"}),
        ("beat", "keys", set()),
        ("worker", "keys", set()),
        ("web", "audit", {"SELECT"}),
        ("beat", "audit", {"SELECT"}),
        ("worker", "audit", {"SELECT"}),
        ("beat", "saved_responses", {"DELETE"}),
    ],
)
def test_a_role_has_exactly_these_permissions_on_whole_tables(databases, user, table, expected):
    with connect(databases["admin"]) as server:
        query = "SELECT has_table_privilege(%s, %s, %s)"
        rights = ("SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE", "REFERENCES", "TRIGGER")
        actual = {right for right in rights if server.execute(query, [f"{PREFIX}{user}", table, right]).fetchone()[0]}
    assert actual == expected


NOTED = {
    "at",
    "actor",
    "actor_name",
    "via",
    "address",
    "action",
    "subject",
    "subject_id",
    "subject_name",
    "before",
    "after",
}


@pytest.mark.parametrize(
    ("user", "table", "right", "columns"),
    [
        ("web", "audit", "INSERT", NOTED),
        ("web", "audit", "UPDATE", set()),
        ("worker", "audit", "INSERT", NOTED),
        ("worker", "audit", "UPDATE", set()),
        ("beat", "audit", "INSERT", set()),
        ("beat", "audit", "UPDATE", {"position", "previous", "hash"}),
        ("worker", "keys", "SELECT", {"id", "tasks", "max_tasks"}),
        ("worker", "keys", "UPDATE", {"tasks"}),
        ("worker", "keys", "INSERT", set()),
        ("beat", "keys", "SELECT", set()),
        ("beat", "keys", "UPDATE", set()),
        ("beat", "saved_responses", "SELECT", {"route", "key", "created_at"}),
    ],
)
def test_a_role_has_exactly_these_permissions_on_columns(databases, user, table, right, columns):
    with connect(databases["admin"]) as server:
        found = server.execute(
            "SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0"
            " AND has_column_privilege(%s, attrelid, attnum, %s)",
            [table, f"{PREFIX}{user}", right],
        )
        assert {name for [name] in found} == columns


@pytest.mark.parametrize("user", ["web", "beat", "worker"])
def test_each_process_that_resumes_tasks_may_record_the_outcomes_of_a_pause(databases, user):
    columns = (*transitions._REPLACED, "skipped_by", "caused_by", "handover", "due_at")
    assignments = ", ".join(f'"{name}" = "{name}"' for name in columns)
    with connect(databases[user]) as server:
        assert server.execute("DELETE FROM due_followers WHERE false RETURNING *").rowcount == 0
        assert server.execute(f"UPDATE runs SET {assignments} WHERE false").rowcount == 0
        assert server.execute("UPDATE tasks SET resumed_at = now() WHERE false").rowcount == 0


def test_tables_of_later_migrations_are_accessible_to_nobody(databases):
    with connect(databases["owner"]) as owner:
        owner.execute("CREATE TABLE later (id int GENERATED ALWAYS AS IDENTITY)")
        owner.execute("CREATE FUNCTION sooner() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1'")
        for user in ("web", "beat", "worker"):
            with connect(databases[user]) as server:
                for statement in ("SELECT FROM later", "INSERT INTO later DEFAULT VALUES", "SELECT sooner()"):
                    with pytest.raises(psycopg.errors.InsufficientPrivilege):
                        server.execute(statement)
        owner.execute("DROP TABLE later; DROP FUNCTION sooner")


def test_applying_the_file_again_revokes_other_permissions_and_changes_nothing_else(databases, files):
    rights = (
        "SELECT c.relname, coalesce(c.relacl, acldefault('r', relowner))::text, relowner::regrole::text, "
        "array_agg(attname || attacl::text ORDER BY attnum) "
        "FROM pg_class c JOIN pg_attribute ON attrelid = c.oid WHERE relnamespace = 'public'::regnamespace "
        "GROUP BY c.oid ORDER BY c.relname"
    )
    with connect(databases["admin"]) as server:
        before = server.execute(rights).fetchall()
        server.execute(f"GRANT ALL ON keys, audit, runs_default TO PUBLIC, {PREFIX}worker")
        server.execute(f"GRANT UPDATE (args) ON tasks TO {PREFIX}beat")
        server.execute("ALTER TABLE nodes OWNER TO CURRENT_USER")
        server.execute(f"ALTER ROLE {PREFIX}worker SUPERUSER CONNECTION LIMIT 300")
        create_users(files, databases["admin"])
        assert server.execute(rights).fetchall() == before
        [role] = server.execute(
            "SELECT rolsuper, rolconnlimit FROM pg_roles WHERE rolname = %s", [f"{PREFIX}worker"]
        ).fetchall()
    assert role == (False, 300)  # a connection limit that an operator has raised is kept


def test_other_users_cannot_connect_to_the_database(databases):
    with connect(databases["admin"]) as server:
        server.execute(f"CREATE ROLE {PREFIX}stranger LOGIN")
        url = make_url(databases["admin"]).set(username=f"{PREFIX}stranger", password="x")
        with pytest.raises(psycopg.OperationalError):
            connect(url)


SOURCE_IMPORTS = """
from datetime import timedelta
from app import clock, db
from app.broker.apps import app_queues
from app.schedule_sync import entries
from app.schedule_sync import gates
from app.schedule_sync import health
from app.schedule_sync import leases
from app.schedule_sync import retention
from app.schedule_sync import saving
now = clock.now()
later = now + timedelta(days=100)
item = {"key": "1", "name": "e", "target": "t", "task": {"schedule": {"type": "interval", "every": 60}}, "digest": "d"}
item |= {"counts_from_last_run": False, "is_rescheduled": False}
batch = saving.Batch("s", {"1": item | {"is_static": False, "last_run_at": None, "total_run_count": 0}})
"""

IMPORTS = """
from app import clock, db, schemas
from app.tasks.calendars import calendars, retiming
from app.tasks import lifecycle
now = clock.now()
fields = {"holidays": "DE", "categories": None, "weekend": None, "closed": [], "open": []}
schedule = {"type": "cron", "expression": "0 7 * * *", "calendar": "c"}
"""


def test_each_process_can_do_its_work_on_calendars(separate_databases):
    def execute(user, expression):
        code = f"{IMPORTS}with db.transaction() as session: print({expression})"
        return run(sys.executable, "-c", code, DATABASE_URL=separate_databases[user]).splitlines()[-1]

    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
    execute("web", "calendars.save(session, 'c', fields, None)")
    execute(
        "worker", "lifecycle.create(session, now, schemas.TaskSchema().load({'target': 't', 'schedule': schedule}))"
    )
    execute("beat", "calendars.renew(session, 'c', fields, {'weekend': [0], 'exceptions': [], 'names': {}})")
    assert execute("beat", "retiming.retime_batch(session, now)") == "1"


@pytest.mark.parametrize("search", ["find_rescues", "find_repairs", "find_chores"])
def test_a_beat_can_search_for_work(databases, search):
    run(sys.executable, "-c", f"from beat.chores import work; work.{search}()", DATABASE_URL=databases["beat"])


@pytest.mark.parametrize("fixture", ["databases", "separate_databases"], ids=["migrated by the owner", "taken over"])
def test_the_commit_of_a_restricted_user_recounts_a_table(request, fixture):
    urls = request.getfixturevalue(fixture)
    with connect(urls["web"]) as web:
        web.execute("INSERT INTO saved_responses SELECT 'r', key, '', '1', now() FROM generate_series(1, 2000) AS key")
        assert web.execute("SELECT reltuples FROM pg_class WHERE relname = 'saved_responses'").fetchone() == (2000,)


ANNOUNCING = """
from datetime import timedelta
from app import db, schemas
from app.monitoring import nodes
from app.monitoring import offers
from app.tasks import lifecycle
with db.transaction() as session:
    offer = offers.store(session, offers.Offer().to_json())
    nodes.announce(session, "worker", "w", timedelta(0), {"queues": ["default"], "processes": 1, "offer": offer})
    fields = schemas.TaskSchema().load({"target": "t", "schedule": {"type": "manual"}})
    lifecycle.create(session, db.now(session), fields)
"""

CHECKING = """
from app import db
from app.notifications import obstacle_notices
from app.monitoring import offers
from app.obstacles import survey
from beat.chores import obstacles
obstacles.find_obstacles()
obstacle_notices.create()
with db.transaction() as session:
    survey.delete_ended(session, db.now(session))
    offers.delete_old(session, db.now(session))
"""


def test_each_process_can_do_its_work_on_obstacles(separate_databases):
    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
        run(sys.executable, "-c", ANNOUNCING, DATABASE_URL=separate_databases["worker"])
        server.execute("UPDATE nodes SET seen_at = now() + interval '1 hour'")
    run(sys.executable, "-c", CHECKING, DATABASE_URL=separate_databases["beat"])
    with connect(separate_databases["web"]) as server:
        assert server.execute("SELECT kind FROM obstacles").fetchall() == [("unknown_target",)]


REPORTING = """
from app import db
from app.monitoring import recovery, slow_runs
from app.notifications import reminders, run_reports
with db.transaction() as session:
    now = db.now(session)
    slow = slow_runs.report(session)
    messages, _ = run_reports.create(session, now)
    reminders.create(session, now)
    print(slow, [each.kwargs["notice"]["run"]["output"] for each in messages], recovery.close(session)[1])
"""


@pytest.mark.thorough
def test_each_process_can_do_its_work_on_slow_and_ended_runs(separate_databases):
    def report():
        return run(sys.executable, "-c", REPORTING, DATABASE_URL=separate_databases["beat"]).splitlines()[-1]

    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
        run(sys.executable, "-c", ANNOUNCING, DATABASE_URL=separate_databases["worker"])
        notify = '{"on": [], "webhook": null, "email": ["a@example.com"], "channels": [], "runs": "with_output",'
        notify += ' "slow_after": 1}'
        server.execute("UPDATE tasks SET notify = %s", [notify])
        server.execute("""
            INSERT INTO runs (
                id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at,
                started_at
            )
            SELECT id, id, now(), name, target, queue, 'manual', 0, 'running', 1, now(), now() - interval '1 min'
            FROM tasks
        """)
    assert report() == "1 [] 0"
    with connect(separate_databases["worker"]) as worker:
        worker.execute("INSERT INTO output SELECT id, scheduled_for, 1, 0, 0, %s FROM runs", ["\x1e0 stdout\x1fhello"])
        worker.execute("UPDATE runs SET state = 'succeeded', finished_at = now()")
    assert report() == "0 ['hello'] 1"


def test_each_process_can_do_its_work_on_the_schedules_of_apps(separate_databases):
    def execute(user, statements):
        code = f"{SOURCE_IMPORTS}with db.transaction() as session: {statements}"
        return run(sys.executable, "-c", code, DATABASE_URL=separate_databases[user]).splitlines()[-1]

    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
    copy = "leases.renew(session, 's', 'p', is_leaving=False); saving.create(session, now, batch)"
    assert execute("web", f"{copy}; print(len(entries.describe(session, 's', only_news=False)))") == "1"
    assert execute("worker", "print(app_queues.store(session, ['mail'], []))") == "{'mail'}"
    execute("web", "print(gates.note_sync(session, now, 's', 'p'))")
    inquiry = "leases.note_on_broker(session, 's', 'p'); gates.hold(session, later, 's')"
    assert execute("worker", f"{inquiry}; print(len(entries.describe(session, 's', only_news=False)))") == "1"
    assert execute("beat", "print(gates.watch(session, now))") == "1"
    assert (
        execute("beat", "print(health.update_incidents(session, later), retention.delete_old(session, later))") == "1 0"
    )


UNSENT_RUN = """
from app.models import Task
from app.runs import transitions
with db.transaction() as session:
    leases.renew(session, "s", "p", is_leaving=False)
    saving.create(session, now, batch)
    task = session.query(Task).one()
    task.sent_by, task.message_headers = "app", {"beat_queue": "q"}
    transitions.record_manual(session, now, task, None, None, started_by="s")
    gates.note_sync(session, now - timedelta(minutes=1), "s", "p")
    leases.release(session, "s", is_idle=True)
"""

INQUIRY = """
from workers.apps import app_inquiries
app_inquiries.answer({"source": "s", "is_ordinary": True, "with_runs": True, "at": later.isoformat()}, "celery beat")
"""


FAILED_CALL = """
from app import db, schemas
from app.messages import RunReference
from app.monitoring import incidents
from app.runs import failed_calls, streaks
from app.tasks.actions import extra_runs
from app.tasks import lifecycle

with db.transaction() as session:
    now = db.now(session)
    task = lifecycle.create(session, now, schemas.TaskSchema().load({"target": "t", "schedule": {"type": "manual"}}))
    run = extra_runs.run(session, now, task.id, None, None)
    caller = RunReference(task=task.id, run=run.id, slot=run.scheduled_for, attempt=1)
    for _ in range(2):
        failed_calls.store(session, caller, {"resize": failed_calls.Failures(1, "OSError")})
    after_calls = incidents.report(session, "failed", [incidents.Problem(task_id=task.id, run_id=run.id)])
    streaks.hold_or_release(session, after_calls, after_calls)
"""
RECOVERY = """
from app import db
from app.monitoring import recovery

db.run_in_transaction(recovery.close)
"""


def test_a_worker_can_report_a_failed_call_and_a_beat_can_check_its_incident(separate_databases):
    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
        run(sys.executable, "-c", FAILED_CALL, DATABASE_URL=separate_databases["worker"])
        run(sys.executable, "-c", RECOVERY, DATABASE_URL=separate_databases["beat"])

        rows = server.execute("SELECT kind, subject, occurrences, closed_at FROM incidents").fetchall()
        assert rows == [("failed", "failed_run", 2, None)]


MAILED_OUTPUT = """
from app import db
from app.notifications import delivery_runs, digest
audience = digest.Audience(key="reader", webhook=None, email=("reader@example.com",))
with db.transaction() as session:
    delivery_runs.create(session, db.now(session), audience, {"type": digest.RUN_ENDED})
"""


def test_a_beat_can_hold_mailed_output_for_its_limit(separate_databases):
    with connect(separate_databases["admin"]) as server:
        run(sys.executable, "-c", MAILED_OUTPUT, DATABASE_URL=separate_databases["beat"])
        server.execute("INSERT INTO limits (name, per_second) VALUES ('mailed-output', 1)")
        run(sys.executable, "-c", MAILED_OUTPUT, DATABASE_URL=separate_databases["beat"])

        waiting = server.execute('SELECT "limit", waits_for FROM runs ORDER BY scheduled_for').fetchall()
        assert waiting == [(None, None), ("mailed-output", "limit")]


def test_a_worker_can_give_an_unsent_run_back_to_an_ordinary_beat(separate_databases):
    with connect(separate_databases["admin"]) as server:
        server.execute(
            "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
            " VALUES ('t', 'default', '', '', now())"
        )
        run(sys.executable, "-c", SOURCE_IMPORTS + UNSENT_RUN, DATABASE_URL=separate_databases["web"])
        run(sys.executable, "-c", SOURCE_IMPORTS + INQUIRY, DATABASE_URL=separate_databases["worker"])

        assert server.execute("SELECT state FROM runs").fetchall() == [("cancelled",)]


@pytest.mark.parametrize("user", ["web", "worker"])
def test_a_process_that_changes_tasks_can_unlink_a_follower(databases, user):
    code = (
        "from uuid import uuid4\nfrom app import db, models\nfrom app.tasks.timing import chains\n"
        "with db.transaction() as session: chains.unlink(session, models.Task(id=uuid4(), predecessor_id=uuid4()))\n"
        "print('unlinked')"
    )
    assert run(sys.executable, "-c", code, DATABASE_URL=databases[user]).splitlines()[-1] == "unlinked"


LONG_OUTPUT_IMPORTS = """
import os
from datetime import timedelta
from uuid import UUID
from app import db
from app.messages import RunReference
from app.runs import long_output
with db.transaction() as session:
    now, key = db.now(session), UUID(int=1)
"""

STORING_OUTPUT = """
    reference, content = RunReference(task=key, run=key, slot=now, attempt=1), os.urandom(600_000)
    long_output.store(session, [long_output.Stretch(reference, start, 1, content) for start in (1, 2, 2)])
"""

DELETING_OUTPUT = """
    print(long_output.delete_excess(session), long_output.delete_old(session, now + timedelta(days=15)))
"""


def test_a_worker_can_store_long_output_and_a_beat_can_delete_it(separate_databases):
    run(sys.executable, "-c", LONG_OUTPUT_IMPORTS + STORING_OUTPUT, DATABASE_URL=separate_databases["worker"])
    with connect(separate_databases["web"]) as server:
        assert server.execute("SELECT count(content) FROM long_output").fetchone() == (2,)
    env = {"DATABASE_URL": separate_databases["beat"], "PUNCTUAL_OUTPUT_MB": "1"}
    assert run(sys.executable, "-c", LONG_OUTPUT_IMPORTS + DELETING_OUTPUT, **env).splitlines()[-1] == "1 1"
