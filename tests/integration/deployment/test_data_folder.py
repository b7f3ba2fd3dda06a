"""Punctual changes only its own files, also in a folder that it shares with the user."""

import os
import shutil
import subprocess
import sys

import pytest
from support.stores import need

from app.runs import archive
from app.telemetry import metrics
from deploy.server import locations
from deploy.server.backups import backup
from deploy.server.folder import data_folder
from deploy.server.stores import embedded_stores, packages
from deploy.server.supervisor import StartError, data_files

SERVERS = ("database", "redis")
SECRET = "s" * 43


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def read(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def git(folder, *arguments):
    need("git", there=shutil.which("git"))
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(["git", *arguments], cwd=folder, env=env, check=True, capture_output=True, text=True).stdout


@pytest.mark.parametrize(
    "name",
    [
        *("lock", "client.env", "secret_key", "admin_key", "logs", "logs/release.log", "logs/worker.1.log"),
        *("redis", "redis/redis.conf", "redis/Dockerfile", "redis.log"),
        *("postgresql/init.sql", "postgresql/postmaster.opts", "postgresql.log"),
        *("logs/web.1.log.previous", "redis.log.previous"),
    ],
)
def test_a_folder_is_refused_and_unchanged_if_a_file_is_in_the_way(tmp_path, name):
    write(tmp_path, {name: "mine"})
    with pytest.raises(StartError, match=f"contains {name.partition('/')[0]}.*Nothing was changed"):
        data_folder.prepare(tmp_path, SERVERS)
    assert read(tmp_path) == {name: "mine"}


def test_the_folders_of_servers_that_are_not_embedded_are_not_in_the_way(tmp_path):
    write(tmp_path, {"redis/redis.conf": "port 1", "postgresql/postmaster.opts": "mine", "logs/app.log": "mine"})
    data_folder.prepare(tmp_path, ())
    assert data_folder.foreign_files(tmp_path) == ["logs/app.log", "postgresql", "redis"]
    assert data_folder.database_folders(tmp_path) == []


def test_a_file_that_the_user_adds_later_is_not_overwritten(tmp_path):
    write(tmp_path, {"lock": "123", "client.env": "MINE=1"})
    with pytest.raises(StartError, match=r"client\.env"):
        data_folder.prepare(tmp_path, SERVERS)


@pytest.mark.parametrize("lock", [{"lock": "123"}, {}])
@pytest.mark.parametrize("export", ["", "export "])
def test_a_folder_of_an_earlier_release_opens_without_a_warning(tmp_path, lock, export):
    files = dict.fromkeys(("secret_key", "admin_key", "flower_password", "redis_password"), SECRET)
    files |= dict.fromkeys(("redis.log", "postgresql.log", "logs/web.1.log", "backups/lock", "setup.lock"), "")
    files["client.env"] = f"{export}PUNCTUAL_URL=http://127.0.0.1:8000/api/v1\n{export}PUNCTUAL_KEY={SECRET}\n"
    files["redis/redis.conf"] = f"bind 127.0.0.1\nport 20001\nrequirepass {SECRET}\nappendonly yes\n"
    files["postgresql/postmaster.opts"] = 'postgres "-c" "listen_addresses=" "-c" "unix_socket_permissions=0700"'
    write(tmp_path, files | lock)
    data_folder.prepare(tmp_path, SERVERS)
    assert data_folder.foreign_files(tmp_path) == []


def test_the_default_folder_of_a_clone_causes_no_warning(tmp_path, monkeypatch):
    write(tmp_path, dict.fromkeys(("coverage", "prometheus/usr", "screenshots/a.png", "shop/pyvenv.cfg"), ""))
    monkeypatch.setattr(locations, "DATA", tmp_path)
    assert data_folder.foreign_files(tmp_path) == []
    monkeypatch.setattr(locations, "IS_INSTALLED", True)  # there, another program may have created `.data`
    assert data_folder.foreign_files(tmp_path) == ["coverage", "prometheus", "screenshots", "shop"]


def test_generated_keys_can_be_copied_to_a_new_folder(tmp_path):
    write(tmp_path, {"secret_key": SECRET, "admin_key": SECRET})
    data_folder.prepare(tmp_path, SERVERS)
    assert data_folder.foreign_files(tmp_path) == []


@pytest.mark.parametrize("mine", [{}, {".gitignore": "*.pyc"}])
@pytest.mark.parametrize("place", [".", "a [b]"])
def test_git_sees_only_the_files_of_the_user(tmp_path, mine, place):
    git(tmp_path, "init")
    data, mine = tmp_path / place, mine | {"logs/app.log": "mine"}
    write(data, mine)
    data_folder.prepare(data, SERVERS)
    write(data, dict.fromkeys(("admin_key", "client.env", "postgresql/PG_VERSION", "redis/a", "logs/web.1.log"), ""))
    assert git(data, "ls-files", "--others", "--exclude-standard").split() == [".gitignore", "logs/app.log"]
    assert {name: (data / name).read_text() for name in mine} == mine


def test_the_lines_for_git_are_printed_if_there_is_no_repository_yet(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    write(tmp_path, {".gitignore": "*.pyc"})
    data_folder.prepare(tmp_path, SERVERS)
    assert " /admin_key " in capsys.readouterr().err


def test_a_log_keeps_earlier_starts_until_it_is_large(tmp_path, monkeypatch):
    monkeypatch.setattr(data_folder, "MAX_LOG_BYTES", 5)
    log = data_folder.start_log(tmp_path / "web.log")
    log.write_text("crash")
    assert data_folder.start_log(log).read_text() == "crash"
    log.write_text("crashes")
    data_folder.start_log(log)
    assert read(tmp_path) == {"web.log": "", "web.log.previous": "crashes"}
    assert log.stat().st_mode & 0o777 == 0o600


def test_a_blank_folder_for_the_stores_is_an_error(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["command", "--data", ""])
    assert embedded_stores.main() == 2
    assert "Must not be empty" in capsys.readouterr().err


def test_only_backups_with_their_original_name_are_pruned_and_added_files_stay(tmp_path):
    old = "punctual-20260101T000000Z"
    mine = dict.fromkeys(("punctual-before-upgrade.dump", f"{old}-kept/manifest.json", f"{old}/notes.txt"), "mine")
    write(tmp_path, mine | dict.fromkeys((f"{old}.dump", f"{old}/manifest.json", f"{old}/database.dump"), ""))
    for path in backup.backups(tmp_path):
        backup._delete(path)
    assert read(tmp_path) == mine


def test_the_lock_of_another_program_is_not_overwritten(tmp_path):
    write(tmp_path, {"text/lock": "mine", "pid/lock": "123"})
    (tmp_path / "pid/lock").chmod(0o644)
    with pytest.raises(StartError, match="not created by Punctual"), data_files.lock_folder(tmp_path / "text"):
        pass
    with data_files.lock_folder(tmp_path / "pid"):
        assert read(tmp_path) == {"text/lock": "mine", "pid/lock": "123"}


def test_partial_files_of_other_programs_stay_in_the_archive(tmp_path):
    mine = {"upload.partial": "mine", "check.partial": "mine"}
    write(tmp_path, mine | {f"{'a' * 32}.partial": ""})
    archive.prepare(tmp_path)
    assert read(tmp_path) == mine


def test_a_folder_is_not_temporary_because_of_its_name(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    write(tmp_path, {"punctual-data-prod/lock": "", "punctual-data-prod/admin_key": "mine"})
    os.utime(tmp_path / "punctual-data-prod", (0, 0))
    with embedded_stores.temporary_folder():
        assert (tmp_path / "punctual-data-prod/admin_key").exists()
    assert not metrics._is_abandoned(tmp_path / "punctual-data-prod")


def test_a_temporary_folder_is_kept_while_its_process_lives(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with embedded_stores.temporary_folder() as old_folder:
        os.utime(old_folder, (0, 0))
        with embedded_stores.temporary_folder():
            assert old_folder.exists()


def test_fetching_a_program_does_not_replace_a_folder_of_the_same_name(tmp_path, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_PROGRAMS", str(tmp_path))
    write(tmp_path, {"redis-server/notes": "mine"})
    with pytest.raises(StartError, match="is in the way"):
        packages._with_conda("false", [packages.REDIS], False)
    assert (tmp_path / "redis-server/notes").exists()


def test_a_large_log_is_rotated_while_its_process_keeps_it_open(tmp_path, monkeypatch):
    monkeypatch.setattr(data_folder, "MAX_LOG_BYTES", 5)
    with data_files.lock_folder(tmp_path):
        log = data_folder.start_log(tmp_path / "logs/beat.1.log")
        (tmp_path / "logs/app.log").write_text("the user's log")
        with log.open("ab", buffering=0) as output:
            output.write(b"first lines")
            data_folder.rotate_logs(tmp_path)
            output.write(b"next")
    texts = {path.name: path.read_text() for path in log.parent.iterdir()}
    assert texts == {"beat.1.log": "next", "beat.1.log.previous": "first lines", "app.log": "the user's log"}


def test_the_modules_that_forks_share_start_no_thread_and_choose_no_name():
    code = (
        "import os, sys, threading; from deploy.server.running.children import forks;"
        "forks.load_code(dict(os.environ));"
        " print(threading.active_count(), {'beat.status', 'beat.main', 'workers.main'} & sys.modules.keys())"
    )
    unreachable = {"DATABASE_URL": "postgresql://127.0.0.1:1/none"}
    unreachable |= dict.fromkeys(("REDIS_URL", "BROKER_URL"), "redis://127.0.0.1:1")
    output = subprocess.check_output([sys.executable, "-c", code], cwd=locations.ROOT, env=unreachable, text=True)
    assert output == "1 set()\n"
