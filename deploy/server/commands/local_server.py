"""Run everything on one machine: databases, migrations, then the processes of the Procfile.

The processes run with the same commands as under any other supervisor. Their output goes to files under `logs`.
"""

import errno
import http.client
import io
import json
import os
import subprocess
import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from app.notifications.transports import channel_urls
from app.settings import without_task_secrets
from deploy import launcher
from deploy.server import locations, supervisor
from deploy.server.backups import upgrade
from deploy.server.folder import configuration, control, data_folder, settings_file
from deploy.server.folder.address import ServerAddress
from deploy.server.folder.configuration import Configuration
from deploy.server.joining import register
from deploy.server.joining.ports import Ports
from deploy.server.locations import ROOT
from deploy.server.running import joined_server, serving, start_report
from deploy.server.running import shards as local_shards
from deploy.server.running.children import forks, orphans, run_lines, stopping
from deploy.server.running.children.processes import Processes, shell
from deploy.server.running.reloading import probes
from deploy.server.running.reloading.takeover import READY_TIMEOUT, Reloader
from deploy.server.running.serving import Mode
from deploy.server.stores import database, embedded_stores
from deploy.server.supervisor import StartError, SupervisedProcess, command_line, interrupts
from deploy.server.systemd import accounts, notifications, units

SERVICE_POSTGRESQL = {"shared_buffers": "32MB"}
"""PostgreSQL never returns this memory. The system caches the same pages, and frees them when it must."""

READY_TARGET = "debug.echo"
"""A target that every worker offers. Once it is listed, a worker is ready."""


def serve(
    data: Path,
    procfile: Path | None,
    announce: Callable[[ServerAddress], None],
    *,
    yes: bool = False,
    mode: Mode | None = None,
) -> None:
    """Run everything until KeyboardInterrupt. May raise StartError."""
    mode = mode or Mode()
    if data_folder.is_joined(data):
        joined_server.serve(data, mode)
        return
    manager = notifications.Manager.take_from_environment()
    forks.restore_environment()
    inherited = dict(os.environ)
    settings_file.load(data)
    database.refuse_foreign(os.environ, data)
    if (mode.shards or 1) > 1 and (machines := register.read(data)) and machines.passwords:
        raise StartError("--shards: joined machines work only without shards. Remove them first")
    start_report.small_memory(is_service=mode.is_service)
    start_report.step("starting the databases")
    postgresql = SERVICE_POSTGRESQL if mode.is_service else None
    with embedded_stores.start(data, yes=yes, postgresql=postgresql) as stores, ExitStack() as stack:
        if mode.may_fork:
            stack.enter_context(orphans.guard())
        settings_file.create(data)
        start_report.foreign_files(data)
        # from the previous start; a running server holds the lock
        (data / data_folder.CLIENT_SETTINGS).unlink(missing_ok=True)
        stack.callback((data / data_folder.RUNNING_CODE).unlink, missing_ok=True)
        env = configuration.environment(data.resolve(), stores.urls)
        urls = stores.urls | local_shards.setting(stores.urls, env, mode.shards)
        sources = configuration.Sources(
            data=data.resolve(), inherited=inherited, embedded_urls=urls, is_service=mode.is_service
        )
        has_timer = units.service_of(data) is not None
        processes = Processes(serving.commands(procfile), data / data_folder.LOGS, has_backup_timer=has_timer)
        reloader = Reloader(sources, sources.read(), processes)
        watcher = serving.watch(reloader, stack) if mode.watches else None
        ports = stack.enter_context(closing(Ports(sources, stores)))
        requests = control.Requests()
        lines = stack.enter_context(run_lines.listen(data))
        try:
            with requests.listen(data):
                _start(reloader, ports, mode, has_own_commands=procfile is None)
                announce(_address(reloader.config))
                manager.report_ready()
                serving.supervise(reloader, requests, lines, watcher, ports)
        except interrupts.Stopped as stop:
            supervisor.print_event("stopping,", f"because {stop}")
            raise
        finally:
            config = reloader.config
            manager.report_stopping(config.settings.PUNCTUAL_SHUTDOWN_GRACE)
            processes.close_port()
            if processes.all:
                running_tasks = partial(stopping.running_tasks, _address(config), config.settings)
                stopping.stop(processes.all, running_tasks, config.settings, is_service=mode.is_service)
                lines.print_all(config.settings)


def _address(config: Configuration) -> ServerAddress:
    assert config.address is not None
    return config.address


def _start(reloader: Reloader, ports: Ports, mode: Mode, *, has_own_commands: bool) -> None:
    """Check the settings, migrate the database, and start the processes."""
    sources, config, processes = reloader.sources, reloader.config, reloader.processes
    for note in sources.notes():
        supervisor.print_event("note:", note)
    configuration.check_ports(config.settings)
    start_report.services(sources.data, config.env, sources.embedded_urls)
    modules = serving.check_task_modules(config)
    reloader.on_check(modules)
    for warning in channel_urls.warnings(config.settings.PUNCTUAL_CHANNEL_NAME):
        supervisor.print_event("warning:", warning)
    _prepare_database(sources.data, config, processes)
    _open_ports(ports)
    if has_own_commands and launcher.is_python("web"):
        processes.open_port(config)
    programs = processes.programs(replace(config, env={**config.env, **modules.worker_env}))
    start_report.processes([program.name for program in programs], processes.logs)
    if mode.may_fork:
        processes.code = forks.load_code(without_task_secrets(config.env))
    earlier_workers = set() if sources.is_shared else probes.ready_workers(config.settings.database_urls)
    for program in programs:
        processes.start(program)
    _wait_until_ready(config, processes.all)
    if has_own_commands:
        _check_tasks(reloader, earlier_workers)
    config.record(sources.data, modules.digests)


def _open_ports(ports: Ports) -> None:
    """Let the joined machines connect. The server's own tasks must run even if they cannot."""
    if not os.path.lexists(ports.data / data_folder.MACHINES):
        return
    start_report.step("admitting the joined machines")
    try:
        ports.admit(lambda _: None)
    except (StartError, OSError) as exc:
        supervisor.print_event("warning:", f"machines cannot connect: {exc}, and restart the server")


def _prepare_database(data: Path, config: Configuration, processes: Processes) -> None:
    database.refuse_foreign(config.env, data)  # again, because PostgreSQL may have been starting
    for shard, url in enumerate(config.settings.database_urls):
        upgrade.back_up_if_outdated(url.get_secret_value(), data, start_report.step, shard)
    start_report.step("migrating the database")
    log = data_folder.start_log(processes.logs / "release.log")
    migrate(processes.lines["release"], processes.environment("release", config), Path.cwd(), log=log)
    local_shards.split(data, config.env)


def _wait_until_ready(config: Configuration, processes: Collection[SupervisedProcess]) -> None:
    address = _address(config)
    limit = database.LimitWatch(config.settings.DATABASE_URL, start_report.step)

    def has_started() -> bool:
        limit.check()
        if not is_ready(address, start_report.unavailable):
            return False
        return not has_shards or local_shards.have_processes(address)

    has_shards = any("PUNCTUAL_SHARD" in process.program.env for process in processes)

    supervisor.wait_until(has_started, processes, timeout=READY_TIMEOUT, name="the page or the worker")


def _check_tasks(reloader: Reloader, earlier_workers: set[str]) -> None:
    """Warn about the tasks that cannot run."""
    from deploy.server.running.reloading import task_check  # noqa: PLC0415 - its imports read the settings

    serving.wait_for_worker(reloader, earlier_workers)
    task_check.warn(partial(task_check.check_present, reloader.config.settings, earlier_workers))


def migrate(line: str, env: Mapping[str, str], root: Path = ROOT, log: Path | None = None) -> None:
    """Bring the database up to date with the code at `root`. May raise StartError."""
    with ExitStack() as stack:
        # not a pipe, because the migration must survive if this process is killed
        output = stack.enter_context(log.open("ab")) if log else None
        reader = stack.enter_context(log.open(errors="replace") if log else io.StringIO())
        reader.seek(0, os.SEEK_END)
        process = stack.enter_context(
            subprocess.Popen(shell(line), cwd=root, env=env, start_new_session=True, stdout=output, stderr=output)
        )
        stack.callback(process.kill)
        error = _follow_migration(process, reader)
    if process.returncode and error:
        raise StartError(f"the migration failed with code {process.returncode}: {error} (see {log})")
    if process.returncode:
        raise StartError(f"the migration failed with code {process.returncode}; see {log or 'its output above'}")


def _follow_migration(process: subprocess.Popen[bytes], log: io.TextIOBase) -> str | None:
    """Print the waits of a migration until it ends. Return its error message, if it has logged one."""
    error, unread, has_ended = None, "", False
    while not has_ended:
        with suppress(subprocess.TimeoutExpired):
            process.wait(0.2)
        has_ended = process.returncode is not None  # before the log is read, so that its last line is complete
        *lines, unread = (unread + log.read()).split("\n")
        for line in lines:
            if line.startswith("waiting"):
                start_report.step(line)
            elif line.startswith("punctual: "):
                error = line.removeprefix("punctual: ")
    return error


def is_ready(address: ServerAddress, report_unavailable: Callable[[str], None] = lambda _: None) -> bool:
    """Return whether databases and broker are available and a worker offers its targets."""
    with suppress(OSError, ValueError):
        status, body = address.get("/readyz")
        if status == http.client.OK:
            status, body = address.get("/api/v1/targets")
            return status == http.client.OK and READY_TARGET in {target["name"] for target in json.loads(body)["items"]}
        for service in json.loads(body).get("errors", {}):
            report_unavailable(service)
    return False


@click.command(locations.command("server"), cls=command_line.Command)
@click.option("--data", type=Path, default=locations.DATA, help="Folder for data and secrets.")
@click.option("--procfile", type=Path, help="The processes to run.")
@click.option("--yes", is_flag=True, help="Use sudo without asking if programs are missing.")
@click.option(
    "--service", is_flag=True, help="Run for a service manager: one beat, no Flower, no secrets in the output."
)
@click.option("--shards", type=int, metavar="N", help="Split the embedded database into N, to try shards.")
@click.option("--watch", is_flag=True, help="Reload when a task module or the settings change.")
def main(*, data: Path, procfile: Path | None, yes: bool, service: bool, shards: int | None, watch: bool) -> int:
    """Run the databases and all processes on this machine."""
    if watch and procfile:
        raise click.UsageError("--watch cannot reload the commands of --procfile.")
    announce = start_report.service_ready if service else partial(start_report.ready, data)
    mode = Mode(is_service=service, may_fork=procfile is None, shards=shards, watches=watch)
    interrupts.interrupt_on_signal()
    try:
        accounts.leave_root(data)
        if mode.may_fork:
            forks.restart_interpreter(data)
        serve(data, procfile, announce, yes=yes, mode=mode)
    except (StartError, OSError) as exc:  # OSError: another account's folder, or a full disk
        print(f"punctual: {exc}", file=sys.stderr)
        if isinstance(exc, OSError) and exc.errno == errno.ENOSPC:
            print(f"punctual: free some space on the disk of {data.resolve()}, and start again", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 0
    return 0
