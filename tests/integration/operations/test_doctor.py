"""`punctual doctor` finds each kind of problem, and names a remedy."""

import json
import os
import shutil
import socket
import subprocess
from datetime import UTC, datetime, timedelta
from importlib import metadata
from types import SimpleNamespace

import pytest
from sqlalchemy import func, select, text
from support.browsing import add_node
from support.system_problems import change_nodes

from app import clock, db
from app.models import ClockReading, Node, Run
from app.monitoring import offers
from beat.chores.obstacles import find_obstacles
from deploy import launcher
from deploy.server.commands.doctor import machine, servers
from deploy.server.folder import settings_file
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import data_files

NOW = datetime(2026, 3, 1, tzinfo=UTC)
SECRET = "a-secret-token"


def doctor(data, **env):
    """Return the findings that are not in order, by subject."""
    argv = [*launcher.argv("doctor"), "--json", "--data", data]
    result = subprocess.run(argv, env={"PATH": os.defpath} | env, capture_output=True, text=True, check=False)
    assert result.stderr == ""
    assert SECRET not in result.stdout
    findings = [each for each in json.loads(result.stdout) if each["level"] in {"warning", "problem"}]
    assert all(each["remedy"] for each in findings)
    problems = [f"{each['subject']}: {each['text']}" for each in findings if each["level"] == "problem"]
    assert result.returncode == bool(problems)
    return "\n".join(problem for problem in problems if not problem.startswith("disk"))


def troubles(findings):
    return [f"{each.level} {each.subject}: {each.text}" for each in findings if each.remedy]


@pytest.fixture
def processes(database):
    add_node("beat", buckets=[1])
    add_node("worker", queues=["default"], processes=2)


@pytest.mark.slow
def test_a_stopped_server_is_examined_without_a_change(tmp_path):
    (tmp_path / "postgresql").mkdir()
    (tmp_path / "postgresql/PG_VERSION").write_text("99")
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        settings_file.update(tmp_path, {"PORT": str(port), "PUNCTUAL_CHANNEL_OPS": f"https://localhost/{SECRET}"})
        settings_file.update(tmp_path, {"PUNCTUAL_TASK_MODULES": "no_such_module"})
        before = sorted(tmp_path.rglob("*"))
        problems = doctor(tmp_path)
    assert "server: is not running" in problems
    assert f"server: another program uses port {port}" in problems
    assert "versions: the data needs PostgreSQL 99" in problems
    assert "channels: Channel ops receives no notifications" in problems
    assert "targets: PUNCTUAL_TASK_MODULES: no_such_module was not found" in problems
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.slow
def test_a_missing_data_folder_is_named_and_not_created(tmp_path):
    assert doctor(tmp_path / "data") == f"server: there is no data folder {tmp_path / 'data'}"
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
@pytest.mark.parametrize(("line", "named"), [("PORT=many", "PORT"), (f"{SECRET} and more", "line 1")])
def test_an_invalid_setting_is_named(tmp_path, line, named):
    settings_file.path(tmp_path).write_text(f"{line}\n")
    assert named in doctor(tmp_path).partition("settings: ")[2]


def test_servers_that_do_not_answer_are_named_without_their_passwords(tmp_path):
    place = f"user:{SECRET}@127.0.0.1:1"
    urls = {"DATABASE_URL": f"postgresql://{place}/x", "REDIS_URL": f"redis://{place}", "BROKER_URL": f"amqp://{place}"}
    settings_file.update(tmp_path, urls)
    (tmp_path / "client.env").write_text("export PUNCTUAL_URL=http://127.0.0.1:1/api/v1\n")
    with data_files.lock_folder(tmp_path):
        subjects = [line.partition(":")[0] for line in doctor(tmp_path).splitlines()]
    assert subjects == ["web", "Redis", "broker", "PostgreSQL"]


def test_the_folder_of_the_logs_is_named_whatever_the_remedies_say(database, tmp_path):
    (tmp_path / "logs").mkdir()
    env = {"PATH": os.defpath} | {name: os.environ[name] for name in embedded_stores.SERVERS}
    with data_files.lock_folder(tmp_path):
        argv = [*launcher.argv("doctor"), "--data", tmp_path]
        result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert "No beat is running" in result.stdout
    assert f"ok       logs        are in {tmp_path / 'logs'}\n" in result.stdout


def test_a_wrong_search_path_has_a_cause_and_a_remedy():
    """The name of this schema contains the sentence between the two."""
    finding = servers._schema_finding(lambda _: [("a. Nothing was changed. b", "jo", True)], "")
    assert finding.text.endswith("the search path selects a. Nothing was changed. b")
    assert finding.remedy == "Set search_path to public, or give Punctual its own database."


def test_a_working_system_has_no_problem_and_gets_no_notification(processes, task, tmp_path):
    urls = {name: os.environ[name] for name in embedded_stores.SERVERS}
    channel = {"PUNCTUAL_CHANNEL_OPS": f"json://127.0.0.1:1/{SECRET}", "PUNCTUAL_NOTIFY_CHANNELS": "ops"}
    assert doctor(tmp_path / "none", **urls, **channel) == ""
    with db.transaction() as session:
        assert session.scalar(select(func.count()).select_from(Run)) == 0


def test_missing_processes_are_problems(database):
    assert troubles(servers.database()) == [
        "problem beats: No beat is running, so no task starts.",
        "problem queues: No worker is running, so runs wait.",
    ]


def test_a_queue_without_a_worker_is_a_problem_while_it_has_an_active_task(processes, register, client):
    task = register(queue="reports")
    find_obstacles()
    [trouble] = troubles(servers.database())
    assert trouble == f"problem queues: Queue reports has no worker. 1 task cannot run: {task['name']!r}"
    client.post(f"/api/v1/tasks/{task['id']}/pause")
    assert troubles(servers.database()) == []


def test_a_wrong_clock_and_a_jump_are_found(processes, monkeypatch):
    with db.transaction() as session:
        session.execute(ClockReading.__table__.delete())
        session.add(ClockReading(id=1, seen_at=NOW, held_for=timedelta(hours=5)))
    monkeypatch.setattr(clock, "now", lambda: datetime.now(UTC) + timedelta(hours=1))
    different, jumped = troubles(servers.database())
    assert different.startswith("problem clock: PostgreSQL's clock and this machine's differ")
    assert jumped.endswith("for another 5 hours")


@pytest.mark.parametrize(("hours", "level"), [(25, "ok"), (27, "problem"), (-3, "warning"), (None, "warning")])
def test_the_newest_backup_must_be_from_the_last_day(tmp_path, hours, level):
    (tmp_path / "punctual-before-upgrade-from-0105.dump").touch()
    if hours is not None:
        file = tmp_path / "punctual-20260301T000000Z.dump"
        file.touch()
        os.utime(file, (0, NOW.timestamp() - hours * 3600))
    assert [each.level for each in machine.backups(tmp_path, tmp_path, NOW)] == [level]


@pytest.mark.parametrize(("free", "level"), [(5e9, "ok"), (5e8, "warning"), (1e8, "problem")])
def test_little_free_space_is_reported(tmp_path, monkeypatch, free, level):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free, total=1e10))
    assert [each.level for each in machine.disk(tmp_path)] == [level]


def test_a_library_that_another_installation_has_replaced_is_named(monkeypatch):
    assert troubles(machine.versions()) == []
    version = metadata.version
    monkeypatch.setattr(metadata, "version", lambda name: "7.45.6" if name == "pycurl" else version(name))
    [trouble] = troubles(machine.versions())
    assert "pycurl is 7.45.6, but must be >=" in trouble


@pytest.mark.parametrize(("answer", "level"), [("echo yes", "ok"), ("echo no", "warning"), ("exit 1", "skipped")])
def test_a_clock_without_a_time_server_causes_a_warning(tmp_path, monkeypatch, answer, level):
    (tmp_path / "timedatectl").write_text(f"#!/bin/sh\n{answer}")
    (tmp_path / "timedatectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert [each.level for each in machine.time_sync()] == [level]


@pytest.mark.parametrize(("target", "advice"), [("shell.run", "PUNCTUAL_SHELL=on"), ("http.request", "worker's log")])
def test_a_missing_built_in_target_is_not_blamed_on_the_task_modules(processes, task, target, advice):
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET target = :target"), {"target": target})
        digest = offers.store(session, offers.Offer().to_json())
    change_nodes("worker", details=Node.details.concat({"offer": digest}))
    find_obstacles()
    [finding] = [each for each in servers.database() if each.subject == "targets"]
    assert advice in finding.remedy
