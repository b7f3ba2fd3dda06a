"""`punctual shards split` and `status`, migrations, backups, and settings that contradict the shards."""

import os
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from support import chains, firing
from support.chains import TASKS, after
from support.shards import create_in, forget_connections, shard_of
from support.stores import ROOT

from app import db, errors, shards
from app.access import audit_log
from app.shards import availability, followers
from deploy.server.backups import backup, restore
from deploy.server.commands import shards as command
from deploy.server.splitting import plan as plans
from deploy.server.splitting import split
from deploy.server.supervisor import StartError
from punctual.cli.commands import audit_chain

pytestmark = pytest.mark.real_clock


@pytest.fixture
def filled(databases, client):
    """One database with 24 tasks. Each has a successful run, and a pending or retrying run."""
    for number in range(24):
        task = create_in(client, 0, name=f"task {number}", overlap="allow", retry={"max_attempts": 2})
        chains.succeed(chains.start(client, task), number)
        if number % 2:
            chains.fail(chains.start(client, task))
        else:
            client.post(f"{TASKS}/{task['id']}/run")
    databases.execute(0, "INSERT INTO output SELECT id, scheduled_for, 1, 0, 0, E'\\x1e0 stdout\\x1f' || id FROM runs")
    return databases


def everything(client):
    """Return all that a client can read about tasks and runs."""
    for shard in range(shards.count()):
        with shards.on(shard):
            db.run_in_transaction(audit_log.seal)
            firing.compute_rollups()
    runs = client.get("/api/v1/runs?limit=200").json["items"]
    return {
        "tasks": client.get(f"{TASKS}?limit=200").json,
        "found": client.get(f"{TASKS}?q=ask 1").json,
        "runs": [client.get(f"/api/v1/runs/{run['id']}").json for run in runs],
        "output": [client.get(f"/api/v1/runs/{run['id']}/output").text for run in runs],
        "stats": client.get("/api/v1/stats").json["runs"],
        "audit": client.get("/api/v1/audit?limit=200").json["items"],
    }


@pytest.mark.slow
def test_two_splits_change_nothing_that_clients_read(filled, client):
    before = everything(client)
    assert before["stats"]["succeeded"] == 24
    filled.grow()
    assert everything(client) == before
    filled.add()  # empty, so the split copies it
    filled.split()
    assert everything(client) == before
    for table, total in (("tasks", 24), ("task_terms", 24), ("runs", 48), ("output", 48), ("attempts", 12)):
        assert sum(filled.count(shard, table) for shard in range(3)) == total
    create_in(client, 2)
    verdict = audit_chain.check(everything(client)["audit"], datetime.now(UTC))
    assert (verdict.good, verdict.broken) == (len(before["audit"]) + 1, None)


@pytest.mark.slow
def test_lists_are_right_before_the_past_runs_are_deleted(filled, client):
    before = everything(client)["runs"]
    filled.add_copy(0)
    filled.use()
    with plans.check(filled.addresses) as plan:
        split.divide(plan, print)
    assert filled.count(0, "runs") + filled.count(1, "runs") == 72
    assert everything(client)["runs"] == before
    assert command.run_split(filled.addresses, is_confirmed=True) == 0  # while this process is connected
    assert filled.count(0, "runs") + filled.count(1, "runs") == 48


def test_chains_continue_after_a_split(databases, client):
    export = create_in(client, 0, name="export")
    for _ in range(16):
        create_in(client, 0, schedule=after("export"))
    databases.grow()
    with shards.on(shard_of(export)):
        chains.succeed(chains.start(client, export))
    for shard in (0, 1):  # the outcome is not delivered yet
        databases.add_copy(shard)
    databases.split()
    fired = []
    for source in range(4):
        for shard in range(4):
            with shards.on(source):
                followers.deliver(shard)
            with shards.on(shard):
                fired += chains.fire_followers()
    assert len(fired) == 16


class Interrupted(Exception):
    """Stands for the end of the command."""


@pytest.mark.slow
@pytest.mark.parametrize("steps", range(1, 8))
def test_an_interrupted_split_can_be_repeated(filled, client, steps):
    before = everything(client)
    filled.add()
    filled.use()
    filled.wait_until_unused()
    lines = []

    def report(line):
        lines.append(line)
        if len(lines) == steps:
            raise Interrupted

    with pytest.raises(Interrupted), plans.check(filled.addresses) as plan:
        split.divide(plan, report) or split.clean(plan, report)
    filled.split()
    assert everything(client) == before


@pytest.mark.slow
def test_no_process_uses_a_database_of_an_interrupted_split(filled, client):
    filled.add_copy(0)
    filled.wait_until_unused()

    def report(_line):
        raise Interrupted

    with pytest.raises(Interrupted), plans.check(filled.addresses) as plan:
        split.divide(plan, report)
    for urls in (filled.urls, filled.urls[:1]):
        filled.use(urls)
        with pytest.raises(SystemExit, match="has not finished"):
            availability.exit_on_contradiction()
    # the operator gives up, goes on with one database, and later tries the old copy again
    filled.wait_until_unused()
    command.run_split(replace(filled.addresses, urls=filled.urls[:1], link_urls=filled.urls[:1]), is_confirmed=True)
    create_in(client, 0)
    with pytest.raises(StartError, match="outdated copy"):
        filled.split()
    assert filled.count(0, "tasks") == 25


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("DELETE FROM runs WHERE finished_at IS NOT NULL", "incomplete"),
        ("TRUNCATE output", "incomplete"),
        ("TRUNCATE task_terms", "incomplete"),
        ("DROP INDEX uq_tasks_name", "uq_tasks_name is missing"),
    ],
)
def test_a_split_refuses_an_incomplete_copy(filled, damage, message):
    filled.add_copy(0)
    filled.execute(1, damage)
    with pytest.raises(StartError, match=message):
        filled.split()
    assert filled.count(0, "runs") == 48


@pytest.mark.thorough
def test_a_split_refuses_a_new_database_in_which_an_app_has_one_of_our_names(databases):
    databases.add()
    databases.execute(1, "CREATE TABLE nodes AS SELECT 'mine' AS name")
    with pytest.raises(StartError, match=r"table nodes.*its own database"):
        databases.split()
    assert databases.execute(1, "TABLE nodes") == [("mine",)]


def test_a_split_refuses_an_outdated_copy(filled, client):
    filled.add_copy(0)
    create_in(client, 0)
    with pytest.raises(StartError, match="outdated copy"):
        filled.split()
    assert (filled.count(0, "tasks"), filled.count(0, "shard_membership")) == (25, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda given: replace(given, urls=[given.urls[0]] * 2), "two URLs lead to this database"),
        (lambda given: replace(given, link_urls=[given.urls[0]] * 2), "leads elsewhere"),
        (lambda given: replace(given, link_urls=["postgresql+psycopg://127.0.0.1:1/a"] * 2), "cannot read shard 1"),
        (lambda given: replace(given, buckets=12), "must be a power of two"),
        (lambda given: replace(given, buckets=64), "not in 64 buckets"),
        (lambda given: given, "Stop its processes"),
    ],
)
def test_a_split_checks_before_it_changes_anything(filled, change, message):
    filled.add()
    db.ping()
    with pytest.raises(StartError, match=message):
        command.run_split(change(filled.addresses), is_confirmed=True)
    assert (filled.count(0, "tasks"), filled.count(0, "shard_membership")) == (24, 0)
    assert filled.execute(1, "SELECT to_regclass('tasks')") == [(None,)]


def test_without_yes_a_split_only_shows_its_plan(databases, capsys):
    databases.add()
    command.run_split(databases.addresses, is_confirmed=False)
    assert "is empty, and gets a copy of shard 0; it keeps 8 of 16 buckets" in capsys.readouterr().out
    assert databases.count(0, "shard_membership") == 0


def test_the_status_names_each_problem(two, client, capsys):
    create_in(client, 1)
    capsys.readouterr()
    with two.stopped(0):
        assert command.show_status(two.addresses) == 1
    _, first, second, *problems = capsys.readouterr().out.splitlines()
    assert first.split()[2:] == ["unavailable"]
    assert second.split()[2:8] == ["ready", "8", "1", "0", "0", "0"]
    assert problems[0].startswith("problem: shard 0: cannot connect")
    assert problems[1] == "problem: shard 1 has no beat. Start one with PUNCTUAL_SHARD=1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("order", "env", "message"),
    [
        ([1, 0], {}, "DATABASE_URL: this database is shard 1, not 0"),
        ([0], {}, "there are 2 shards, not 1"),
        ([0, 1, 1], {}, "there are 2 shards, not 3"),
        ([0, 1], {"PUNCTUAL_BUCKETS": "32"}, "PUNCTUAL_BUCKETS: must be 16"),
    ],
)
def test_settings_that_contradict_the_shards_are_refused(two, order, env, message):
    os.environ.update(env)
    two.use([two.urls[shard] for shard in order])
    with pytest.raises(SystemExit, match=message):
        availability.exit_on_contradiction()
    with pytest.raises(errors.Unavailable):  # as for a process that has started while its database was down
        db.ping()


@pytest.mark.slow
def test_a_migration_gives_the_views_its_new_columns(two):
    for shard in (0, 1):
        two.execute(shard, "ALTER TABLE tasks ADD COLUMN colour text")
    subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=ROOT, check=True)
    assert two.execute(0, "SELECT colour FROM punctual_everywhere.tasks") == []


@pytest.mark.slow
def test_one_shard_is_restored_and_names_that_are_now_doubled_are_reported(two, client, tmp_path):
    old = create_in(client, 1, name="report")
    file = backup.make_backup(two.urls[1], tmp_path)
    client.delete(f"{TASKS}/{old['id']}")
    new = create_in(client, 0, name="report")
    forget_connections()
    two.wait_until_unused()
    message = restore._restore_file(file, tmp_path / "data", force=True)
    assert message.startswith("Restored shard 1 from")
    assert "API keys" not in message
    assert "Tasks in different shards have the same name: 'report'." in message
    assert {task["id"] for task in client.get(TASKS).json["items"]} == {old["id"], new["id"]}
    create_in(client, 1)
    assert client.get("/api/v1/audit?limit=1").json["items"][0]["id"] >> 44 == 1


@pytest.mark.slow
def test_a_restore_of_the_first_shard_names_the_limits_that_are_lost(two, client, tmp_path):
    file = backup.make_backup(two.urls[0], tmp_path)
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    forget_connections()
    two.wait_until_unused()
    message = restore._restore_file(file, tmp_path / "data", force=True)
    assert ("will be gone: 'crm'" in message, "API keys" in message) == (True, True)


def test_a_backup_with_swapped_urls_deletes_no_earlier_one(two, tmp_path):
    assert backup._back_up_shard(two.addresses, 1, tmp_path, keep=1, every=None) == 0
    [file] = backup.backups(tmp_path / "shard-1")
    content = file.read_bytes()
    assert backup._back_up_shard(replace(two.addresses, urls=two.urls[::-1]), 1, tmp_path, keep=1, every=None) == 1
    assert [each.read_bytes() for each in backup.backups(tmp_path / "shard-1")] == [content]


@pytest.mark.slow
@pytest.mark.parametrize("listed", [1, 2])
def test_a_backup_from_before_the_split_is_refused(databases, tmp_path, listed):
    file = backup.make_backup(databases.urls[0], tmp_path)
    databases.grow()
    databases.use(databases.urls[:listed])
    with pytest.raises(StartError, match="Nothing was changed"):
        restore._restore_file(file, tmp_path / "data", force=True)


@pytest.mark.slow
def test_a_backup_covers_each_shard_and_goes_on_if_one_is_down(two, tmp_path):
    argv = [sys.executable, "-m", "deploy.backup", tmp_path / "backups", "--data", tmp_path / "data"]
    with two.stopped(0):
        result = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr[:32]) == (1, "punctual: shard 0: cannot connec")
    assert [str(path) for path in backup.backups(tmp_path / "backups/shard-1")] == result.stdout.split()
