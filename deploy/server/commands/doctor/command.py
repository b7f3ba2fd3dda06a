"""Finds the installation, runs the checks that its state allows, and prints their findings."""

import json
import logging
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import chdir, suppress
from dataclasses import asdict
from pathlib import Path

import click
import psutil
import psycopg

from app import clock
from app.settings import Settings, as_defaults, hints
from deploy.server import supervisor
from deploy.server.commands import reload as reload_command
from deploy.server.commands.doctor import machine
from deploy.server.commands.doctor.findings import Finding, Level, ok, problem, skipped, warning
from deploy.server.folder import data_folder, running_code, settings_file
from deploy.server.running.children import forks, module_check
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, command_line, data_files
from deploy.server.systemd import accounts, units
from punctual.text import wording

CLIENT_ADDRESS = re.compile(r"PUNCTUAL_URL='?http://\[?(?P<host>[^/\]]+)\]?:(?P<port>\d+)/")


def examine(data: Path, backups: Path) -> Iterator[Finding]:
    """Yield all findings. This adds the server's settings to the environment."""
    yield from machine.versions()
    if data.exists() and not os.access(data, os.R_OK | os.W_OK | os.X_OK):
        yield problem("files", f"this account cannot use {data}", "Run this command as its owner, or with sudo.")
        return
    of_disk: list[Finding] = []
    if data.exists():
        yield from _guarded("files", machine.owners(data))
        of_disk += _guarded("disk", machine.disk(data))
        yield from of_disk
        yield from _guarded("Redis", machine.unreadable_redis_files(data))
    yield from machine.time_sync()
    yield from machine.memory_limit(data)
    if data_folder.is_joined(data):
        yield from _guarded("settings", _joined_machine(data))
        return
    of_backups = list(_guarded("backup", machine.backups(backups, data, clock.now())))
    yield from of_backups
    try:
        settings_file.load(data)
        embedded = _add_embedded_urls(data)
        config = Settings.read(os.environ)
    except (StartError, ValueError, OSError) as exc:
        yield problem("settings", str(exc), _settings_remedy(data))
        return
    yield ok("settings", "valid")
    if "DATABASE_URL" in embedded and (data / data_folder.POSTGRESQL).exists():
        yield from _guarded("versions", machine.programs(data))
    shown = {each.subject for each in (*of_disk, *of_backups) if each.level != Level.OK}  # the beats watch these too
    yield from (each for each in _guarded("server", _servers(data, config, embedded)) if each.subject not in shown)


def _guarded(subject: str, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Report a check that cannot read its files, so that the other checks still run."""
    try:
        yield from findings
    except (StartError, OSError) as exc:
        yield problem(subject, f"cannot be checked: {exc}", "Check this file, its owner and its permissions.")


def _add_embedded_urls(data: Path) -> set[str]:
    """Set the addresses that the server would give its processes. Return their names."""
    never_started = dict.fromkeys(embedded_stores.REDIS_DATABASES, "redis://embedded")
    urls = never_started | embedded_stores.redis_urls(data) | {"DATABASE_URL": embedded_postgres.database_url(data)}
    missing = {name: url for name, url in urls.items() if not settings_file.is_set(name, os.environ)}
    os.environ.update(as_defaults(missing))
    if missing:  # use the same remedies as the processes of `punctual server`
        os.environ.setdefault(hints.INVOCATION_VARIABLE, "{}")
    if "DATABASE_URL" in missing and not settings_file.is_set("PUNCTUAL_SHARD_URLS", os.environ):
        with suppress(psycopg.Error):  # the server is stopped, or the check of the database reports it
            os.environ.update(embedded_postgres.shard_setting(missing["DATABASE_URL"]))
    return set(missing)


def _servers(data: Path, config: Settings, embedded: set[str]) -> Iterator[Finding]:
    from deploy.server.commands.doctor import servers  # noqa: PLC0415 - its imports read the settings, which are complete only now

    yield from servers.channels()
    is_running = data_folder.is_in_use(data)
    is_local = is_running or bool(embedded) or units.service_of(data) is not None
    logs = data / data_folder.LOGS
    if is_running:
        yield from _running_server(data, f"the logs in {logs}")
    elif is_local:
        yield from _stopped_server(data, config)
    checks = {
        "REDIS_URL": servers.redis_server(data / "redis.log" if "REDIS_URL" in embedded else None),
        "BROKER_URL": servers.broker(data / "redis.log" if "BROKER_URL" in embedded else None),
        "DATABASE_URL": servers.databases(data / "postgresql.log" if "DATABASE_URL" in embedded else None),
    }
    for name, findings in checks.items():
        if is_running or name not in embedded:
            yield from findings
    if embedded and not is_running:
        yield skipped("server", "its databases, processes and queues can be checked only while it runs")
    if is_local and logs.exists():  # several remedies refer to them
        yield ok("logs", f"are in {logs}")


def _joined_machine(data: Path) -> Iterator[Finding]:
    from deploy.server.commands.doctor import joined_machine  # noqa: PLC0415 - a server needs none of these
    from deploy.server.running import joined_server  # noqa: PLC0415

    is_running = data_folder.is_in_use(data)
    inherited = forks.server_environment(data) if is_running else dict(os.environ)
    try:
        config = joined_server.Sources(data=data, inherited=inherited, embedded_urls={}, is_service=False).read()
    except StartError as exc:
        yield problem("settings", str(exc), _settings_remedy(data))
        return
    yield ok("settings", "valid")
    if not is_running:
        yield problem("server", "is not running, so this machine starts no job", _start_remedy(data))
        yield from _modules(module_check.run(config.env), "start the server")
    elif (record := data / data_folder.RUNNING_CODE).exists():
        yield from _changes(data, record.stat().st_mtime, config.env)
    else:
        yield problem("server", "is still starting, or waits for its server", "Wait, or solve the other problems.")
    yield from joined_machine.examine(data, config, is_running=is_running)


def _settings_remedy(data: Path) -> str:
    return f"Correct it with `punctual config set` or `unset`, or edit {settings_file.path(data)}."


def _start_remedy(data: Path) -> str:
    if units.service_of(data):
        return "Run `systemctl start punctual`. If it ends again, `journalctl -u punctual -n 20` shows why."
    return "Run `punctual server`, or keep it running with `punctual service install`."


def _running_server(data: Path, logs: str) -> Iterator[Finding]:
    found = None
    with suppress(FileNotFoundError):  # the server writes it when it is ready
        found = CLIENT_ADDRESS.search((data / data_folder.CLIENT_SETTINGS).read_text(encoding="utf-8"))
    if found is None:
        yield problem("server", "is still starting, or a backup or restore uses its data", f"Wait, or check {logs}.")
        return
    given = forks.server_environment(data)
    others = {name: value for name, value in os.environ.items() if not settings_file.overriding_variable(name, given)}
    yield from _changes(data, (data / data_folder.CLIENT_SETTINGS).stat().st_mtime, given | others)
    yield from machine.web(found["host"], int(found["port"]), logs)


def _changes(data: Path, loaded_at: float, env: Mapping[str, str]) -> Iterator[Finding]:
    """Compare the settings and the code on disk with the running ones."""
    remedy = "Run `punctual reload`."
    if settings_file.path(data).exists() and settings_file.path(data).stat().st_mtime > loaded_at:
        yield warning("server", "runs, but its settings have changed since it read them", remedy)
    else:
        yield ok("server", f"runs on {data}")
    with chdir(_working_folder(data)):
        modules = module_check.run(env)
    yield from _modules(modules, "run `punctual reload`")
    if not modules.problems and (changed := running_code.find_changes(data, modules.digests)):
        files = wording.listing(list(map(str, changed)), 1, " and ")
        # not st_mtime, because rsync and tar restore an old one
        relation = "is newer than" if changed[0].stat().st_ctime > loaded_at else "differs from"
        yield warning("targets", f"the code on disk {relation} the running one: {files}", remedy)


def _working_folder(data: Path) -> Path:
    """Return the folder in which the running server finds the task modules."""
    with suppress(psutil.Error, OSError, ValueError):
        return Path(psutil.Process(int((data / data_files.LOCK).read_text(encoding="ascii"))).cwd())
    return Path.cwd()


def _stopped_server(data: Path, config: Settings) -> Iterator[Finding]:
    if not data.exists():
        remedy = "Run this command in the server's folder, name its data folder with --data, or set DATABASE_URL."
        yield problem("server", f"there is no data folder {data}", remedy)
        return
    yield problem("server", "is not running, so no task fires", _start_remedy(data))
    if settings_file.is_set("PORT", os.environ) and supervisor.free_port(config.HOST, config.PORT) != config.PORT:
        remedy = "Stop that program, or run `punctual config set PORT=…`."
        yield problem("server", f"another program uses port {config.PORT}", remedy)
    yield from _modules(module_check.run(os.environ), "start the server")


def _modules(modules: module_check.Result, next_step: str) -> Iterator[Finding]:
    for text in modules.problems:
        yield problem(
            "targets", f"PUNCTUAL_TASK_MODULES: {text}", f"Correct the module or the setting, and {next_step}."
        )


def _print(finding: Finding) -> None:
    print(f"{finding.level:<8} {finding.subject:<11} {finding.text}", flush=True)
    if finding.remedy:
        print(f"{'':<20} {finding.remedy}", flush=True)


@click.command("punctual doctor", cls=command_line.Command)
@click.option("--data", type=Path, help="Data folder. Default: .data, or that of the service.")
@click.option("--backups", type=Path, help="Folder of the backups. Default: in the data folder.")
@click.option("--json", "as_json", is_flag=True, help="Print the findings as JSON.")
def main(data: Path | None, backups: Path | None, *, as_json: bool) -> int:
    """Check the installation on this machine, and suggest fixes. Exit with 1 if it has a problem."""
    logging.disable()  # the findings say the same as the warnings of failed connections
    data = (data or reload_command.default_data()).resolve()
    backups = (backups or data / data_folder.BACKUPS).resolve()
    accounts.leave_root(data)
    if service := units.service_of(data):
        with suppress(OSError):  # the account of this process may lack access, which a finding then says
            os.chdir(service.folder)  # task modules and relative paths in settings start there
    findings = []
    for finding in examine(data, backups):
        findings.append(finding)
        if not as_json:
            _print(finding)
    levels = [finding.level for finding in findings]
    if as_json:
        print(json.dumps([asdict(finding) for finding in findings], indent=2))
    else:
        print(f"\nProblems: {levels.count(Level.PROBLEM)}. Warnings: {levels.count(Level.WARNING)}.")
    return int(Level.PROBLEM in levels)
