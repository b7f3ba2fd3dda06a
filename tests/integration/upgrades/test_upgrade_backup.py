"""A local server backs up the database of an earlier release before it migrates it."""

import os
import re
import subprocess

import pytest
import releases
from releases.local_server import environment, execute, server
from support.ports import free_port
from support.stores import DATABASE, ROOT, need, new_database

from app.db import schema
from deploy import launcher
from deploy.server.backups import backup, dumps, upgrade
from deploy.server.stores import embedded_stores
from drill import previous_release

RELEASE, REVISION = "45c3071", "0105"
BACKUP = f"backups/punctual-before-upgrade-from-{REVISION}.dump"
SECRETS = ("admin_key", "secret_key", "flower_password", "redis_password")


@pytest.fixture
def empty():
    with new_database(f"{DATABASE}_outdated") as url:
        yield url


def test_repeated_starts_keep_one_backup_that_is_never_pruned(empty, tmp_path):
    releases.load(RELEASE, empty)
    for _ in range(2):
        upgrade.back_up_if_outdated(empty, tmp_path, print)
    daily = backup.make_backup(empty, tmp_path / "backups", keep=1)
    assert set(tmp_path.glob("backups/*.dump")) == {tmp_path / BACKUP, daily}
    assert dumps.Dump.open(tmp_path / BACKUP, 14).revision() == REVISION


def test_a_new_or_current_database_needs_no_backup(empty, database, tmp_path):
    for url in (empty, database):
        upgrade.back_up_if_outdated(url, tmp_path, print)
    assert list(tmp_path.iterdir()) == []


def test_the_server_does_not_migrate_if_the_backup_fails(empty, tmp_path):
    releases.load(RELEASE, empty)
    (tmp_path / "backups").write_text("a file is in the way")
    env = os.environ | {"DATABASE_URL": empty, "PORT": str(free_port())}
    argv = [*launcher.argv("server"), "--service", "--data", tmp_path]
    result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 1
    assert "was not upgraded, because its backup failed" in result.stderr
    with backup.connection(empty) as connection:
        assert schema.revision(connection.execute) == REVISION


@pytest.mark.processes
@pytest.mark.timeout(600)
def test_a_data_folder_of_the_release_opens_as_a_service_with_all_its_content(tmp_path):
    need("git, and the history of this repository", there=previous_release.is_there())
    old_root, log = previous_release.extract(tmp_path / "release", RELEASE), tmp_path / "output"
    env = environment()
    with embedded_stores.temporary_folder() as folder:
        data = folder / "data"
        with server(old_root, data, log, env) as api:
            fields = {"name": "kept", "target": "debug.echo", "schedule": {"type": "interval", "every": 86400}}
            task = api.post("/tasks", json=fields).raise_for_status().json()
            run = execute(api, task)
        secrets = {name: (data / name).read_bytes() for name in SECRETS}

        with server(ROOT, data, log, env, "--service") as api:
            assert "warning" not in log.read_text()
            assert {name: (data / name).read_bytes() for name in SECRETS} == secrets
            assert api.get(f"/tasks/{task['id']}").json()["next_run_at"] == task["next_run_at"]
            assert api.get(f"/runs/{run['id']}").json()["finished_at"] == run["finished_at"]
            execute(api, task)
            argv = [*launcher.argv("doctor"), "--data", data]
            findings = subprocess.run(argv, env=env, capture_output=True, text=True, check=False).stdout
            assert {"server", "web", "Redis", "broker", "PostgreSQL"} <= set(re.findall(r"ok +(\w+)", findings))
        assert dumps.Dump.open(data / BACKUP, 14).revision() == REVISION
