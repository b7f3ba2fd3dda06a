"""Runs `punctual server` on a joined machine, which has only a worker."""

import math
import os
import time
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from app import machine
from app.settings import PREFERRED_NAMES, as_defaults, without_task_secrets
from deploy.server import supervisor
from deploy.server.folder import configuration, control, data_folder, settings_file
from deploy.server.folder.configuration import Configuration
from deploy.server.joining import connection, join_file
from deploy.server.joining.join_file import JoinFile
from deploy.server.running import namesakes, serving, start_report
from deploy.server.running.children import forks, module_check, orphans, run_lines, stopping
from deploy.server.running.children.processes import Processes
from deploy.server.running.reloading import probes
from deploy.server.running.reloading.takeover import Reloader
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError, data_files, interrupts, leftovers
from deploy.server.systemd import notifications

DEFAULTS = {"PUNCTUAL_WORKER_MIN_PROCESSES": "1", "PUNCTUAL_ASYNC_MIN_PROCESSES": "1", "LOG_FORMAT": "console"}
"""Settings for a machine that has other work too."""

URL_VARIABLES = {
    f"{name}{suffix}"
    for name in (*embedded_stores.SERVERS, "PUNCTUAL_DATABASE_URL", "PUNCTUAL_REDIS_URL", "PUNCTUAL_SHARD_URLS")
    for suffix in ("", "_FILE")
    if name not in PREFERRED_NAMES
}
"""The variables that would win over the join file. A project's DATABASE_URL and REDIS_URL do not, so they stay."""

RETRY_INTERVAL = 1.0


@dataclass(frozen=True, kw_only=True)
class Sources(configuration.Sources):
    """The settings of a joined machine. It has no keys, and its addresses come from the join file."""

    def read(self, previous: Configuration | None = None) -> Configuration:  # noqa: ARG002 - it has no ports to keep
        read_at = time.time()
        file = join_file.load(self.data)
        given = {name: value for name, value in self.given().items() if name not in URL_VARIABLES}
        defaults = DEFAULTS | dict(file.settings)
        if self.is_service:
            defaults = configuration.SERVICE_DEFAULTS | defaults
        given |= as_defaults(configuration.missing(defaults, given))
        given[machine.JOINED_VARIABLE] = file.name
        env = configuration.with_stores(self.data, file.urls(join_file.path(self.data)), given)
        return Configuration(env=env, settings=configuration.parse(env), address=None, read_at=read_at)

    def notes(self) -> list[str]:
        ignored = sorted(name for name, value in self.given().items() if value and name in URL_VARIABLES)
        return [*super().notes(), *(f"{name} is ignored: a joined machine uses its server's" for name in ignored)]


def serve(data: Path, mode: serving.Mode) -> None:
    """Run the worker until KeyboardInterrupt. May raise StartError."""
    if mode.shards is not None or not mode.may_fork:
        raise StartError(f"{data} belongs to a joined machine, which has no use for --shards and --procfile")
    data = data.resolve()
    manager = notifications.Manager.take_from_environment()
    forks.restore_environment()
    sources = Sources(data=data, inherited=dict(os.environ), embedded_urls={}, is_service=mode.is_service)
    settings_file.load(data)
    data_folder.prepare(data, ())
    with data_files.lock_folder(data), ExitStack() as stack:
        leftovers.stop_leftovers(data, ())
        stack.enter_context(orphans.guard())
        (data / data_folder.RUNNING_CODE).unlink(missing_ok=True)  # from a start that was killed
        stack.callback((data / data_folder.RUNNING_CODE).unlink, missing_ok=True)
        sources.read()  # a wrong setting must not wait for the server
        file, host = _wait_for_name(sources, manager)
        sources = replace(sources, inherited={**sources.inherited, machine.HOST_VARIABLE: host})
        processes = Processes(serving.commands(None), data / data_folder.LOGS)
        reloader = Reloader(sources, sources.read(), processes)
        watcher = serving.watch(reloader, stack) if mode.watches else None
        requests = control.Requests()
        lines = stack.enter_context(run_lines.listen(data))
        try:
            with requests.listen(data):
                _start(reloader)
                _announce(file, reloader.config, is_service=mode.is_service)
                manager.report_ready()
                serving.supervise(reloader, requests, lines, watcher)
        except interrupts.Stopped as stop:
            supervisor.print_event("stopping,", f"because {stop}")
            raise
        finally:
            settings = reloader.config.settings
            manager.report_stopping(settings.PUNCTUAL_SHUTDOWN_GRACE)
            if processes.all:
                running_tasks = partial(probes.running_tasks, processes.all, settings)
                stopping.stop(processes.all, running_tasks, settings, is_service=mode.is_service)
                lines.print_all(settings)


def _wait_for_server(data: Path, manager: notifications.Manager) -> JoinFile:
    """Return when PostgreSQL accepts this machine. After a loss of power, the server may start much later."""
    reported = None
    while True:
        file = join_file.load(data)  # each time, because `join` may have corrected it
        problem = connection.database_problem(file, join_file.path(data))
        if problem is None:
            break
        if problem != reported:
            supervisor.print_event("waiting for the server:", str(problem))
            reported = problem
        manager.report_ready()  # otherwise the boot of this machine would wait too
        time.sleep(RETRY_INTERVAL)
    if problem := connection.redis_problem(file, join_file.path(data)):
        supervisor.print_event("warning:", f"runs will start a few seconds late: {problem}")
    return file


def _wait_for_name(sources: Sources, manager: notifications.Manager) -> tuple[JoinFile, str]:
    """Wait for the server, and until no other host has this name. Return the file and the description of this host."""
    follows_outage = False
    while True:
        file = _wait_for_server(sources.data, manager)
        if host := namesakes.wait(
            sources.read().settings.DATABASE_URL, file.name, manager, follows_outage=follows_outage
        ):
            return file, host
        follows_outage = True


def _start(reloader: Reloader) -> None:
    config, processes = reloader.config, reloader.processes
    for note in reloader.sources.notes():
        supervisor.print_event("note:", note)
    modules = serving.check_task_modules(config, needs_offer=True)
    reloader.on_check(modules)
    [worker] = processes.programs(replace(config, env={**config.env, **modules.worker_env}))
    start_report.step(f"starting the worker; its log is {worker.log}")
    processes.code = forks.load_code(without_task_secrets(config.env), forks.WORKER_MODULES)
    _check_tasks(config, modules)  # before the fork, so that the worker shares the memory that this changes
    earlier_workers = probes.ready_workers(config.settings.database_urls)
    processes.start(worker)
    serving.wait_for_worker(reloader, earlier_workers, timeout=math.inf)  # the link may fail again
    config.record(reloader.sources.data, modules.digests)


def _check_tasks(config: Configuration, modules: module_check.Result) -> None:
    """Warn about the tasks of this machine that cannot run."""
    from deploy.server.running.reloading import task_check  # noqa: PLC0415 - its imports read the settings

    task_check.warn(partial(task_check.check_offer, config.settings, modules.offer | {"queues": config.queues}))


def _announce(file: JoinFile, config: Configuration, *, is_service: bool) -> None:
    hint = "" if is_service else " Ctrl-C stops it."
    queues = ", ".join(config.queues)
    print(f"Punctual is ready as the machine {file.name} of {file.address}. Queues: {queues}.{hint}", flush=True)
