"""`punctual service`, with a temporary folder for the units and a systemctl that records its arguments."""

import configparser
import os
import pwd
import shlex
import shutil
import socket
import subprocess
import sys
from datetime import UTC, datetime

import pytest
from support.ports import free_port
from support.stores import DATABASE, ROOT, new_database

from deploy.server.backups import backup, restore
from deploy.server.commands import service as command
from deploy.server.commands.doctor import machine
from deploy.server.folder import settings_file
from deploy.server.joining import certificates, join_file
from deploy.server.stores import embedded_postgres, embedded_stores, packages
from deploy.server.supervisor import StartError, data_files
from deploy.server.systemd import accounts, notifications, units

IS_ROOT = os.geteuid() == 0
ACCOUNT = pwd.getpwnam("nobody") if IS_ROOT else pwd.getpwuid(os.geteuid())


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Return the folder of the units."""
    for name in ("units", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin/systemctl").write_text('#!/bin/sh\necho "$@" >>"$0.calls"\n[ "$1" != "${FAILING-}" ]')
    (tmp_path / "bin/systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setattr(units, "FOLDER", tmp_path / "units")
    monkeypatch.setattr(command, "SYSTEMD", tmp_path)
    monkeypatch.setattr(packages, "APT_STATES", tmp_path / "extended_states")
    return tmp_path / "units"


@pytest.fixture
def service(folder, tmp_path, monkeypatch, capsys):
    """Return a function that runs the command as if by root, and returns its output."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(accounts, "_succeeds", lambda *_: True)  # other accounts cannot enter the folders of tests
    if not IS_ROOT:  # it cannot switch accounts, so PostgreSQL would seem to be missing
        monkeypatch.setattr(embedded_postgres.Account, "can_run", lambda *_: True)
    port = str(free_port())

    def run(*words, code=0):
        defaults = ["--data", str(tmp_path / "data"), "--user", ACCOUNT.pw_name, "--port", port]
        monkeypatch.setattr(sys, "argv", ["service", *defaults, *words])
        result, output = command.main(), capsys.readouterr()
        assert result == code, output.err
        return output.err + output.out

    run.port = port
    return run


def calls(folder):
    file = folder.parent / "bin/systemctl.calls"
    return file.read_text().splitlines() if file.exists() else []


def content(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_install_writes_the_files_of_the_dry_run_and_starts_them(service, folder, tmp_path):
    before = content(tmp_path)
    printed = service("install", "--dry-run", "--keep", "5")
    assert content(tmp_path) == before

    assert f"respond /metrics 404\n      reverse_proxy 127.0.0.1:{service.port}" in service("install", "--keep", "5")
    for name in units.NAMES:
        assert f"# {folder / name}\n{(folder / name).read_text()}" in printed
    assert [f"systemctl {line}" for line in calls(folder)] == printed.partition("# Commands\n")[2].splitlines()
    assert settings_file.read(tmp_path / "data") == {"PORT": service.port}
    assert accounts.files_of_others(tmp_path / "data", ACCOUNT.pw_uid) == []
    for name, end in {units.SERVER: "server --service", units.BACKUP: "data/backups --keep 5"}.items():
        unit = configparser.ConfigParser(interpolation=None)
        unit.read(folder / name)
        assert unit["Service"]["ExecStart"].endswith(f"{end} --data {tmp_path}/data")
        assert unit["Service"]["User"] == ACCOUNT.pw_name


def test_systemd_accepts_the_units_of_a_folder_with_spaces_and_percent_signs(folder, tmp_path):
    data = tmp_path / "100% of our data"
    planned = units.Service(user="nobody", folder=data, data=data, keep=1)
    for path, text in units.render(planned).items():
        path.write_text(text)
    assert units.installed() == planned
    if shutil.which("systemd-analyze"):
        argv = ["systemd-analyze", "verify", *folder.iterdir()]
        result = subprocess.run(argv, capture_output=True, text=True, check=True)
        assert [line for line in result.stderr.splitlines() if "punctual" in line and "nobody" not in line] == []


def test_jobs_share_memory_with_the_rest_of_the_machine(tmp_path):
    files = units.render(units.Service(user="nobody", folder=tmp_path, data=tmp_path, keep=1))
    options = {line.partition("=")[0] for text in files.values() for line in text.splitlines()}
    assert options & {"User", "TemporaryFileSystem", "PrivateIPC", "PrivateDevices"} == {"User"}


@pytest.mark.parametrize(
    ("answer", "levels"),
    [
        ("echo MemoryHigh=1073741824; echo MemoryMax=infinity", ["warning"]),
        ("echo MemoryMax=4294967296; echo MemoryHigh=1073741824", ["warning"]),
        ("echo MemoryHigh=1073741824; echo MemoryMax=1073741824", []),
        ("echo MemoryHigh=infinity; echo MemoryMax=1073741824", []),
        ("echo MemoryHigh=infinity; echo MemoryMax=infinity", []),
        ("exit 1", ["skipped"]),
    ],
)
def test_doctor_warns_of_a_memory_limit_that_stalls_the_service(service, tmp_path, answer, levels):
    service("install")
    (tmp_path / "bin/systemctl").write_text(f'#!/bin/sh\n[ "$1 $2" = "show punctual.service" ] || exit 1\n{answer}')
    findings = list(machine.memory_limit(tmp_path / "data"))
    assert [each.level for each in findings] == levels
    assert all("MemoryHigh with MemoryMax" in each.remedy for each in findings if each.level == "warning")
    assert list(machine.memory_limit(tmp_path / "other data")) == []


def start(text):
    """Run the command of a unit as systemd does."""
    line = text.replace("\\\n", " ").partition("\nExecStart=")[2].partition("\n")[0]
    argv = shlex.split(line.replace("%%", "%").replace("$$", "$"))
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", [units.SERVER, units.BACKUP])
@pytest.mark.parametrize("is_gone", [False, True])
def test_a_unit_whose_python_has_changed_prints_one_line_and_stays_down(tmp_path, monkeypatch, name, is_gone):
    if not is_gone:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv/bin/python"))
    files = units.render(units.Service(user="nobody", folder=tmp_path, data=tmp_path, keep=1))
    result = start(files[units.FOLDER / name])
    [line] = result.stderr.splitlines()
    assert line.startswith(f"punctual: {sys.executable} is gone or has lost its packages")
    assert "run `punctual service install`" in line
    assert f"\nRestartPreventExitStatus={result.returncode}\n" in files[units.FOLDER / units.SERVER]


def test_a_unit_starts_its_command_unless_python_has_changed(tmp_path, monkeypatch):
    planned = units.Service(user="nobody", folder=tmp_path, data=tmp_path / "our data", keep=1)
    monkeypatch.setattr(units, "command", lambda _: [sys.executable, "-m", "missing"])
    result = start(units.render(planned)[units.FOLDER / units.SERVER])
    assert (result.returncode, result.stderr) == (1, f"{sys.executable}: No module named missing\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("automatic", "has_cluster", "is_marked"), [(1, False, True), (0, False, False), (1, True, False)]
)
def test_the_postgresql_of_existing_data_is_kept_from_autoremove(
    service, tmp_path, monkeypatch, capsys, automatic, has_cluster, is_marked
):
    service("install")
    scripts = {"debian/93/bin/postgres": 'echo "postgres (PostgreSQL) 93.1"', "bin/apt-mark": 'echo "$@" >>"$0.calls"'}
    files = {name: f"#!/bin/sh\n{script}" for name, script in scripts.items()}
    files["data/postgresql/PG_VERSION"] = "93"
    files["extended_states"] = f"Package: a\nAuto-Installed: 1\n\nPackage: postgresql-93\nAuto-Installed: {automatic}\n"
    files[f"clusters/{93 if has_cluster else 94}/main/postgresql.conf"] = ""
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    os.chown(tmp_path / "data/postgresql", ACCOUNT.pw_uid, -1)
    (tmp_path / "bin/postgres").symlink_to(tmp_path / "debian/93/bin/postgres")
    monkeypatch.setattr(packages, "DEBIAN_PROGRAMS", tmp_path / "debian")
    monkeypatch.setattr(packages, "DEBIAN_CLUSTERS", tmp_path / "clusters")

    remedies = [finding.remedy for finding in machine.programs(tmp_path / "data")]
    assert remedies == (["Run `apt-mark manual postgresql-93` as root."] if is_marked else [])
    assert ("\napt-mark manual postgresql-93\n" in service("install", "--dry-run")) == is_marked
    service("install")
    record = tmp_path / "bin/apt-mark.calls"
    assert (record.read_text() if record.exists() else "") == ("manual postgresql-93\n" if is_marked else "")
    with embedded_postgres.prepare(tmp_path / "data"):
        assert ("Run `apt-mark manual postgresql-93`" in capsys.readouterr().err) == is_marked


@pytest.mark.parametrize("name", ["a\nExecStartPre=+/bin/true", "$HOME", 'a"b'])
def test_a_path_cannot_add_lines_or_variables_to_a_unit(service, folder, name):
    assert "a unit cannot name" in service("install", "--data", name, code=1)
    assert content(folder) == {}


def test_uninstall_removes_only_the_units_and_keeps_the_data(service, folder, tmp_path):
    service("install")
    (folder / units.TIMER).write_text("[Timer]\nOnCalendar=hourly\n")
    data = content(tmp_path / "data")
    assert f"rm {folder / units.BACKUP} {folder / units.SERVER}" in service("uninstall", "--dry-run")
    assert f"{folder / units.TIMER} stays" in service("uninstall")
    assert [path.name for path in folder.iterdir()] == [units.TIMER]
    assert calls(folder)[-3:-1] == [f"disable --quiet --now {units.BACKUP} {units.SERVER}", "daemon-reload"]
    assert content(tmp_path / "data") == data
    assert "not installed" in service("uninstall")


@pytest.mark.parametrize("name", units.NAMES)
def test_a_unit_of_the_user_is_never_replaced(service, folder, tmp_path, name):
    (folder / name).write_text("[Unit]\n")
    before = content(tmp_path)
    assert "was not written by this command" in service("install", code=1)
    assert content(tmp_path) == before


def test_a_repeated_installation_keeps_its_choices_and_its_data(service, folder, monkeypatch):
    service("install")
    service("install", "--keep", "90")
    files = content(folder)
    assert b"--keep 90" in files[folder / units.BACKUP]
    monkeypatch.chdir(folder)
    service("install")
    assert content(folder) == files
    assert "the service uses the data folder" in service("install", "--data", "other", code=1)


@pytest.mark.parametrize(("user", "message"), [("root", "must not run as root"), ("no-such-user", "no account")])
def test_the_account_must_exist_and_is_never_root(service, folder, user, message):
    assert message in service("install", "--user", user, code=1)
    assert content(folder) == {}


def test_the_data_of_another_account_is_not_taken_over(service, tmp_path):
    (tmp_path / "data").mkdir()
    assert f"chown -R daemon: {tmp_path}/data" in service("install", "--user", "daemon", code=1)
    assert (tmp_path / "data").stat().st_uid == os.getuid()


def test_a_busy_port_or_data_folder_stops_the_installation(service, folder, tmp_path, monkeypatch):
    with socket.create_server(("127.0.0.1", int(service.port))):
        assert "is in use" in service("install", code=1)
    assert content(folder) == {}
    service("install")
    monkeypatch.setenv("FAILING", "is-active")
    with data_files.lock_folder(tmp_path / "data"):
        os.chown(tmp_path / "data/lock", ACCOUNT.pw_uid, -1)
        assert "a server is running" in service("install", code=1)


def test_a_failed_start_names_the_journal(service, monkeypatch):
    monkeypatch.setenv("FAILING", "restart")
    assert "journalctl -u punctual" in service("install", code=1)


def test_settings_that_only_the_shell_has_are_named(service, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_SHELL", "on")
    assert "PUNCTUAL_SHELL" in service("install", "--dry-run").partition("the service does not get")[2]


def test_the_manager_learns_the_grace_period_and_children_do_not_inherit_its_socket(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    monkeypatch.setenv("NOTIFY_SOCKET", "socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("socket")
        systemd.settimeout(10)
        manager = notifications.Manager.take_from_environment()
        manager.report_ready()
        manager.report_stopping(600)
        assert [systemd.recv(100), systemd.recv(100)] == [b"READY=1", b"STOPPING=1\nEXTEND_TIMEOUT_USEC=660000000"]
    assert "NOTIFY_SOCKET" not in os.environ


@pytest.mark.skipif(not IS_ROOT, reason="only root can change its account")
def test_a_folder_that_the_account_cannot_enter_is_named(tmp_path):
    tmp_path.chmod(0o700)
    with pytest.raises(StartError, match=f"nobody cannot enter {tmp_path}"):
        accounts.check_access("nobody", tmp_path, tmp_path / ".data")


@pytest.mark.skipif(not IS_ROOT, reason="only root can change its account")
def test_root_uses_the_data_of_the_service_as_its_account(service, folder, tmp_path):
    service("install")
    program = (
        "import os, pathlib, sys; from deploy.server.systemd import accounts; from deploy.server.systemd import units\n"
        "units.FOLDER = pathlib.Path(sys.argv[1])\n"
        "for data in sys.argv[2:]: accounts.leave_root(pathlib.Path(data)); print(os.getuid(), os.getgid())"
    )
    argv = [sys.executable, "-c", program, folder, tmp_path / "other", tmp_path / "data"]
    assert subprocess.check_output(argv, cwd=ROOT, text=True) == f"0 0\n{ACCOUNT.pw_uid} {ACCOUNT.pw_gid}\n"


@pytest.mark.skipif(not IS_ROOT, reason="only root can change its account")
def test_root_starts_a_server_on_the_data_of_the_service_as_its_account(service, folder, tmp_path):
    service("install")
    program = (
        "import os, pathlib, sys; from deploy.server.commands import local_server\n"
        "from deploy.server.systemd import units\n"
        "units.FOLDER = pathlib.Path(sys.argv.pop())\n"
        "local_server.forks.restart_interpreter = lambda _: print(os.getuid())\n"
        "local_server.serve = lambda *_, **__: None\n"
        "local_server.main()"
    )
    argv = [sys.executable, "-c", program, "--data", tmp_path / "data", folder]
    assert subprocess.check_output(argv, cwd=ROOT, text=True) == f"{ACCOUNT.pw_uid}\n"


@pytest.mark.thorough
def test_a_joined_machine_gets_only_the_unit_of_its_worker_and_its_folder_is_handed_over(service, folder, tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    authority, _ = certificates.create_authority()
    fields = {"name": "web2", "address": "127.0.0.1", "database_port": 1, "redis_port": 1, "password": "p" * 43}
    join_file.store(data, join_file.JoinFile(**fields, settings={}, authority=authority))
    printed = service("install")
    assert "The worker of web2 runs as" in printed
    assert "the worker waits for its server: cannot connect to port 1" in printed
    assert [path.name for path in folder.iterdir()] == [units.SERVER]
    assert calls(folder) == ["daemon-reload", f"enable --quiet {units.SERVER}", f"restart {units.SERVER}"]
    assert accounts.files_of_others(data, ACCOUNT.pw_uid) == []
    assert settings_file.read(data) == {}
    service("uninstall")
    assert list(folder.iterdir()) == []


@pytest.mark.thorough
@pytest.mark.real_clock
def test_the_backup_of_a_new_server_does_not_look_like_the_one_to_restore(service, tmp_path, monkeypatch):
    for name in ("DATABASE_URL", "PUNCTUAL_DATABASE_URL"):
        monkeypatch.delenv(name, raising=False)
    new = "punctual-20900101T041000Z.dump"

    def install(data):
        """Let the service start with the running database, and write its backup."""
        steps = f"ln -s {source}/postgresql {data}; mkdir {data}/backups; cp {made} {data}/backups/{new}"
        (tmp_path / "bin/systemctl").write_text(f'#!/bin/sh\nif [ "$1" = start ]; then {steps}; fi')
        service("install", "--data", str(data))
        assert [each.level for each in machine.backups(data / "backups", data, datetime.now(UTC))] == ["ok"]
        service("uninstall")
        return [path.name for path in (data / "backups").iterdir()]

    with embedded_stores.temporary_folder() as source, embedded_stores.stores(source, servers=("database",)) as urls:
        restore.migrate(urls["DATABASE_URL"])
        made = backup.make_backup(urls["DATABASE_URL"], tmp_path / "made")
        assert install(source / "empty") == [backup.EMPTY_NAME]
        assert "This backup has no tasks" in restore._restore_file(made, source, force=True)
        with backup.connection(urls["DATABASE_URL"]) as connection:
            connection.execute("DROP TABLE tasks CASCADE; CREATE TABLE tasks AS SELECT 'shell.run' AS target")
        assert install(source / "used") == [new]


def test_the_database_of_a_project_is_refused_before_the_first_change(service, folder, template, tmp_path):
    with new_database(f"{DATABASE}_project") as url:
        with backup.connection(url) as connection:
            connection.execute("CREATE TABLE orders (id int)")
        data = tmp_path / "data"
        data.mkdir()
        (data / "settings.env").write_text(f"# Punctual\nDATABASE_URL={url}\n")
        for path in (data, data / "settings.env"):
            os.chown(path, ACCOUNT.pw_uid, ACCOUNT.pw_gid)
        assert "name it in PUNCTUAL_DATABASE_URL" in service("install", code=1)
    assert list(folder.iterdir()) == []
