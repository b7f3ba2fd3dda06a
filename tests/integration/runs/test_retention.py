"""Retention: which data is deleted, and what happens if a beat dies meanwhile."""

import gzip
import json
import logging
import threading
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from sqlalchemy import make_url, text
from sqlalchemy.exc import DBAPIError
from support.past_runs import count, record

from app import clock, db, errors, settings
from app.access import audit_log
from app.runs import archive, retention
from app.telemetry import metrics
from beat.routines import retention as beat_retention

TODAY = clock.now().date()
OLD = (TODAY - timedelta(days=15 * 31)).replace(day=1)
"""A month that is older than the retention."""


@pytest.fixture
def change_settings(monkeypatch):
    """Return a function that changes settings for this test."""

    def give(**values):
        for name, value in values.items():
            monkeypatch.setenv(name, str(value))
        settings.load.cache_clear()

    yield give
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture
def old(database):
    """An old month with its partitions. They are dropped at the end of the test."""
    after = (OLD + timedelta(days=32)).replace(day=1)
    names = [f"{table}_{OLD:%Y_%m}" for table in ("runs", "attempts")]
    with db.transaction() as session:
        for table, name in zip(("runs", "attempts"), names, strict=True):
            bounds = f"FROM ('{OLD} 00:00:00+00') TO ('{after} 00:00:00+00')"
            session.execute(text(f"CREATE TABLE {name} PARTITION OF {table} FOR VALUES {bounds}"))
    yield
    with db.transaction() as session:
        for name in names:
            session.execute(text(f"DROP TABLE IF EXISTS {name}"))


def add_old_runs(count):
    return [datetime(OLD.year, OLD.month, 1, tzinfo=UTC) + timedelta(minutes=n) for n in range(count)]


def ago(**length):
    return clock.now() - timedelta(**length)


def is_there(name):
    with db.transaction() as session:
        return session.scalar(text("SELECT to_regclass(:name) IS NOT NULL"), {"name": name})


def connect(url):
    return psycopg.connect(make_url(url).set(drivername="postgresql").render_as_string(hide_password=False))


def read(folder, name):
    return [json.loads(line) for line in gzip.open(folder / f"{name}.jsonl.gz", "rt")]


def test_an_old_month_is_archived_and_deleted_and_recent_runs_are_kept(
    old, register, change_settings, tmp_path, monkeypatch
):
    monkeypatch.setattr(beat_retention.RetentionJob, "_rest", lambda *_: None)
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path)
    task = register()
    record(task["id"], add_old_runs(1_500))
    record(task["id"], [ago(days=2)])
    beat_retention.RetentionJob().delete_expired()
    assert [is_there(f"{table}_{OLD:%Y_%m}") for table in ("runs", "attempts")] == [False, False]
    assert (count("runs"), count("attempts")) == (1, 1)
    runs, attempts = (read(tmp_path, f"{table}_{OLD:%Y_%m}") for table in ("runs", "attempts"))
    assert {datetime.fromisoformat(run["scheduled_for"]) for run in runs} == set(add_old_runs(1_500))
    assert {attempt["run_id"] for attempt in attempts} == {run["id"] for run in runs}
    assert runs[0]["result"] == {"text": 'a\nline, "quoted"'}
    assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [0o600, 0o600]


def test_a_month_is_kept_while_its_archive_cannot_be_written_but_other_rows_are_deleted(
    old, register, change_settings, tmp_path
):
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path / "nowhere")
    record(register()["id"], add_old_runs(2))
    with db.transaction() as session:
        session.execute(
            text(
                "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
                " VALUES ('old', 'default', '()', '', now() - interval '91 days')"
            )
        )
        targets = session.scalar(text("SELECT count(*) FROM targets"))
    with pytest.raises(OSError, match="nowhere"):
        beat_retention.RetentionJob().delete_expired()
    assert (count("runs"), count("targets")) == (2, targets - 1)


def test_a_month_is_archived_again_if_a_beat_died_meanwhile(old, register, change_settings, tmp_path, monkeypatch):
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path)
    record(register()["id"], add_old_runs(20))

    class Died(BaseException):
        pass

    def die(*_):
        raise Died

    with monkeypatch.context() as patch:
        patch.setattr(archive, "_copy", die)
        with pytest.raises(Died):
            beat_retention.RetentionJob().delete_expired()
    assert is_there(f"runs_{OLD:%Y_%m}")
    (tmp_path / f"{'a' * 32}.partial").touch()  # of a killed beat
    beat_retention.RetentionJob().delete_expired()
    assert not is_there(f"runs_{OLD:%Y_%m}")
    assert len(read(tmp_path, f"runs_{OLD:%Y_%m}")) == 20
    assert len(list(tmp_path.iterdir())) == 2


def test_an_archive_is_not_replaced_after_another_beat_has_deleted_the_month(
    old, register, database, change_settings, tmp_path
):
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path)
    record(register()["id"], add_old_runs(1_500))
    name = f"runs_{OLD:%Y_%m}"
    with db.transaction() as session:
        assert retention.detach_month(session, OLD)

    def rest(_seconds):
        if is_there(name):
            beat_retention.RetentionJob().delete_expired()

    with closing(connect(database)) as slower:
        slower.autocommit = True
        with pytest.raises(psycopg.errors.UndefinedTable):
            archive.write(slower, name, tmp_path, rest)
    assert len(read(tmp_path, name)) == 1_500


@pytest.mark.slow
def test_a_month_that_a_backup_reads_is_deleted_afterwards_and_not_archived_again(
    old, register, database, change_settings, tmp_path, monkeypatch
):
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path)
    record(register()["id"], add_old_runs(1))
    with db.transaction() as session:
        assert retention.detach_month(session, OLD)
    with closing(connect(database)) as reader:
        reader.execute(f"SELECT FROM runs_{OLD:%Y_%m}")

        def rest(_job, seconds):
            if seconds == beat_retention.INTERVAL:
                reader.rollback()

        monkeypatch.setattr(beat_retention.RetentionJob, "_rest", rest)
        beat_retention.RetentionJob().delete_expired()
    assert not is_there(f"runs_{OLD:%Y_%m}")


def test_a_month_is_kept_until_all_its_runs_have_ended(old, register, change_settings, tmp_path):
    change_settings(PUNCTUAL_ARCHIVE_PATH=tmp_path)
    task = register()
    record(task["id"], add_old_runs(3))
    record(task["id"], [add_old_runs(4)[-1]], state="running")
    beat_retention.RetentionJob().delete_expired()
    assert (count("runs"), list(tmp_path.iterdir())) == (4, [])
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET state = 'failed', finished_at = now() WHERE state = 'running'"))
    beat_retention.RetentionJob().delete_expired()
    assert count("runs") == 0
    assert len(read(tmp_path, f"runs_{OLD:%Y_%m}")) == 4


def test_with_a_retention_of_0_days_runs_are_kept_forever(old, register, change_settings):
    change_settings(PUNCTUAL_RETENTION_DAYS=0)
    record(register()["id"], add_old_runs(3))
    beat_retention.RetentionJob().delete_expired()
    assert count("runs") == 3


def test_deleting_a_month_does_not_interrupt_readers_and_does_not_block_writers(old, register, database, caplog):
    caplog.set_level(logging.INFO)
    record(register()["id"], add_old_runs(2))
    with closing(connect(database)) as reader:
        reader.execute("SELECT count(*) FROM runs")  # its transaction is still open
        has_written = threading.Event()

        def write():
            time.sleep(0.05)  # so that the write happens while the lock is awaited
            with db.transaction() as session:
                session.execute(text("SET LOCAL lock_timeout = '2.5s'"))
                session.execute(text("SELECT FROM runs LIMIT 1"))
            has_written.set()

        thread = threading.Thread(target=write)
        thread.start()
        beat_retention.RetentionJob().delete_expired()
        thread.join()
        assert "keeping the runs of" in caplog.text
        assert has_written.is_set()
        assert count("runs") == 2
    beat_retention.RetentionJob().delete_expired()
    assert count("runs") == 0


def test_only_one_beat_at_a_time_deletes_rows(register, database):
    task = register()
    record(task["id"], [ago(days=900)])
    with closing(connect(database)) as other:
        other.execute("SELECT pg_advisory_xact_lock(%s)", [db.Lock.RETENTION])
        beat_retention.RetentionJob().delete_expired()
        assert count("runs") == 1
    beat_retention.RetentionJob().delete_expired()
    assert count("runs") == 0


def test_runs_of_system_tasks_are_deleted_after_two_days(register):
    task, other = register(), register()
    for each in (task, other):
        record(each["id"], [ago(days=1.9), ago(days=2.1)])
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET target = 'punctual.canary' WHERE id = :id"), {"id": task["id"]})
    beat_retention.RetentionJob().prune()
    with db.transaction() as session:
        rows = session.execute(text("SELECT task_id::text, count(*) FROM runs GROUP BY task_id"))
        assert dict(tuple(row) for row in rows) == {task["id"]: 1, other["id"]: 2}


@pytest.mark.parametrize(("days", "remaining"), [(7, 1), (400, 2)])
def test_expired_runs_in_months_that_must_be_kept_are_deleted_one_by_one(register, change_settings, days, remaining):
    change_settings(PUNCTUAL_RETENTION_DAYS=days)
    task = register()
    record(task["id"], [ago(days=1), ago(days=8), ago(days=900)])
    beat_retention.RetentionJob().prune()
    assert count("runs") == remaining


def test_a_month_with_an_open_run_does_not_prevent_the_deletion_of_later_runs(old, register, change_settings):
    change_settings(PUNCTUAL_RETENTION_DAYS=7)
    task = register()
    record(task["id"], add_old_runs(1), state="queued")
    record(task["id"], [ago(days=1), ago(days=8)])
    beat_retention.RetentionJob().prune()
    assert count("runs") == 2


def test_the_row_of_a_deleted_task_is_removed_after_its_last_run(client, register):
    task, young = register(), register()
    for each in (task, young):
        assert client.delete(f"/api/v1/tasks/{each['id']}").status_code == 204
    age = text("UPDATE tasks SET updated_at = now() - interval '401 days' WHERE id = :id")
    with db.transaction() as session:
        session.execute(age, {"id": task["id"]})
    record(task["id"], [ago(days=2)])
    beat_retention.RetentionJob().prune()
    assert count("tasks") == 2
    with db.transaction() as session:
        session.execute(text("TRUNCATE runs"))
    beat_retention.RetentionJob().prune()
    assert count("tasks") == 1


def test_a_slot_whose_run_was_deleted_does_not_run_again(client, register, change_settings):
    task = register(starts_at="2020-01-01T00:00:00Z")
    record(task["id"], [ago(days=2, hours=n) for n in range(3)])
    change_settings(PUNCTUAL_RETENTION_DAYS=2)
    for since in (ago(days=500), ago(days=3)):
        parameters = {"since": since.isoformat(), "until": (since + timedelta(days=1)).isoformat()}
        answer = client.post(f"/api/v1/tasks/{task['id']}/backfill", json=parameters)
        assert answer.status_code == 422
        assert "were deleted" in answer.json["errors"]["since"][0]
    assert count("runs") == 3


@pytest.mark.thorough
def test_the_table_of_another_app_is_no_expired_month(database):
    with db.transaction() as session:
        session.execute(text(f"CREATE TABLE runs_{OLD:%Y_%m} (id int PRIMARY KEY, miles int)"))
        months = retention.expired_months(session, db.now(session))
        session.rollback()
    assert months == []


def test_a_month_that_is_not_detached_cannot_be_dropped(old):
    with pytest.raises(DBAPIError, match="is in use"), db.transaction() as session:
        session.execute(text("SELECT drop_month(:month)"), {"month": OLD})


@pytest.mark.parametrize(
    "call",
    [
        f"drop_month('{TODAY.replace(day=1)}')",
        f"detach_month('{TODAY.replace(day=1)}')",
        f"drop_month('{OLD + timedelta(days=1)}')",
        f"drop_month('{(TODAY - timedelta(days=27)).replace(day=1)}')",  # it may be dropped 28 days after its end
        "drop_month(NULL)",
    ],
)
def test_the_functions_do_not_delete_recent_months(database, call):
    with pytest.raises(DBAPIError, match="no expired month"), db.transaction() as session:
        session.execute(text(f"SELECT {call}"))


def test_the_functions_delete_neither_recent_runs_nor_open_ones(register):
    task = register()["id"]
    record(task, [ago(hours=23)])
    record(task, [ago(hours=25)], state="queued")
    with db.transaction() as session:
        statement = "SELECT delete_runs(array_agg(id), array_agg(scheduled_for)) FROM runs"
        assert session.scalar(text(statement)) == 0
        assert session.scalar(text("SELECT delete_task_rows(array_agg(id)) FROM tasks")) == 0


def test_a_completed_task_is_deleted_30_days_after_its_last_run_but_its_runs_are_kept(client, create):
    ages = {"old": (40, 40), "ran by hand lately": (40, 20), "changed lately": (20, 40), "still running": (40, None)}
    for name, (updated, ended) in ages.items():
        task = create(name=name, schedule={"type": "now"})
        record(task.id, [ago(days=ended or 40)], state="succeeded" if ended else "running")
        with db.transaction() as session:
            completed = (
                "UPDATE tasks SET state = 'completed', next_run_at = NULL, updated_at = now() - :age WHERE id = :id"
            )
            session.execute(text(completed), {"age": timedelta(days=updated), "id": task.id})
    beat_retention.RetentionJob().prune()
    names = {task["name"] for task in client.get("/api/v1/tasks").json["items"]}
    assert names == ages.keys() - {"old"}
    assert count("runs") == len(ages)


def test_completed_tasks_are_deleted_without_reading_their_old_runs(analyze, create):
    """A task that ran every minute has half a million of them."""
    task = create(schedule={"type": "now"})
    record(task.id, [ago(days=40, seconds=n) for n in range(2_000)])
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'completed', next_run_at = NULL, updated_at = :at"), {"at": OLD})
        db.join_by_key(session)
        explain = text(f"EXPLAIN (ANALYZE, FORMAT JSON) {retention._DELETE_COMPLETED}")
        [plan] = session.scalar(explain, {"ids": [task.id], "now": ago(days=0), "until": ago(days=30)})
        assert session.scalar(text("SELECT state FROM tasks")) == "deleted"
    assert max(_rows_read(plan["Plan"])) < 10


def _rows_read(node):
    """Yield how many rows each step of a plan read."""
    yield node["Actual Rows"] + node.get("Rows Removed by Filter", 0)
    for child in node.get("Plans", ()):
        yield from _rows_read(child)


def test_a_step_that_fails_does_not_prevent_the_others(register, monkeypatch, caplog):
    def delete_completed_tasks(session, now, cursor):
        raise errors.TimedOut

    monkeypatch.setattr(retention, "delete_completed_tasks", delete_completed_tasks)
    with db.transaction() as session:
        session.execute(text("UPDATE targets SET last_seen_at = :at"), {"at": OLD})
    failures = metrics.CHORE_FAILURES.labels("prune")
    number = failures._value.get()
    beat_retention.RetentionJob().prune()
    assert count("targets") == 0
    assert failures._value.get() == number + 1
    assert "delete_completed_tasks failed, retrying in an hour: TimedOut" in caplog.text


def test_after_old_audit_entries_are_deleted_the_rest_of_the_chain_is_valid(register, change_settings, ask):
    names = ["a", "b", "c", "d", "e"]
    for name in names:
        register(name=name)
    with db.transaction() as session:
        session.execute(text("UPDATE audit SET at = at - interval '500 days' WHERE subject_name IN ('a', 'b', 'c')"))
    db.run_in_transaction(audit_log.seal)
    head = ask("audit", "verify")["head"]
    change_settings(PUNCTUAL_AUDIT_RETENTION_DAYS=0)
    assert delete_audit_entries() == 0
    change_settings(PUNCTUAL_AUDIT_RETENTION_DAYS=400)
    assert delete_audit_entries() == 2, "the newest of the old ones shows that no young one is missing"
    assert delete_audit_entries() == 0
    assert ask("audit", "verify") == {"first": 3, "good": 3, "head": head, "unsealed": 0, "broken": None}
    with db.transaction() as session:
        session.execute(text("DELETE FROM audit WHERE subject_name = 'c'"))  # no process of Punctual does this
    assert ask("audit", "verify", code=1)["broken"]["position"] == 1


def test_recent_audit_entries_cannot_be_deleted(register):
    register()
    db.run_in_transaction(audit_log.seal)
    with db.transaction() as session:
        session.execute(text("UPDATE audit SET at = at - interval '80 days'"))
        assert session.scalar(text("SELECT delete_audit_entries('0')")) == 0


def delete_audit_entries():
    with db.transaction() as session:
        return retention.delete_audit_entries(session, db.now(session))


def test_an_existing_archive_is_neither_overwritten_nor_repeated(old, register, database, tmp_path):
    record(register()["id"], add_old_runs(2))
    name = f"runs_{OLD:%Y_%m}"
    (tmp_path / f"{name}.jsonl.gz").write_bytes(gzip.compress(b'"earlier"\n'))
    with closing(connect(database)) as connection:
        for _ in range(2):
            archive.write(connection, name, tmp_path, lambda _: None)
    assert (read(tmp_path, name), len(read(tmp_path, f"{name}.2"))) == (["earlier"], 2)
    assert len(list(tmp_path.iterdir())) == 2


def test_runs_of_a_month_without_a_partition_are_deleted_once_they_are_archived(register, change_settings, tmp_path):
    folder = tmp_path / "archive"
    change_settings(PUNCTUAL_ARCHIVE_PATH=folder, PUNCTUAL_RETENTION_DAYS=30)
    record(register()["id"], [*add_old_runs(11), ago(days=2)])
    beat_retention.RetentionJob().prune()
    assert count("runs") == 12
    folder.mkdir()
    beat_retention.RetentionJob().prune()
    assert [(count(table), len(read(folder, f"{table}_{OLD:%Y_%m}"))) for table in ("runs", "attempts")] == [
        (1, 11)
    ] * 2


def test_a_run_that_just_ended_is_kept_although_its_slot_is_old(register):
    record(register()["id"], add_old_runs(1))
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET finished_at = now()"))
    beat_retention.RetentionJob().prune()
    assert count("runs") == 1
