"""The steps that a server and a joined machine share: the checks at their start, and their main loop."""

import shlex
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import control, data_folder
from deploy.server.folder.configuration import Configuration
from deploy.server.joining.ports import Ports
from deploy.server.locations import ROOT
from deploy.server.running.children import module_check
from deploy.server.running.children.processes import COMMANDS
from deploy.server.running.children.run_lines import RunLines
from deploy.server.running.reloading import probes
from deploy.server.running.reloading.takeover import READY_TIMEOUT, Reloader
from deploy.server.running.reloading.watching import Watcher
from deploy.server.supervisor import StartError

LOG_CHECK_INTERVAL = 60.0
BUSY_INTERVAL = 0.2
"""Seconds between two checks for changed files, and for the end of old processes."""


@dataclass(frozen=True, kw_only=True)
class Mode:
    """How to run the processes."""

    is_service: bool = False
    may_fork: bool = False
    """Whether this process may load the code for the others, which replaces its environment."""
    shards: int | None = None
    """The number of shards to split the embedded database into. None keeps the present ones."""
    watches: bool = False
    """Whether to reload when a task module or the settings change."""


def watch(reloader: Reloader, stack: ExitStack) -> Watcher:
    """Notice changes of the task modules and the settings until the stack closes."""
    watcher = Watcher(reloader.sources.data)
    stack.callback(watcher.stop)
    reloader.on_check = watcher.add
    return watcher


def supervise(
    reloader: Reloader, requests: control.Requests, lines: RunLines, watcher: Watcher | None, ports: Ports | None = None
) -> None:
    """Answer requests, fork restarts, show ended runs and rotate the logs, until a signal raises."""
    pipes = [reloader.processes.restart_pipe, *lines.pipes]
    rotate_at = time.monotonic() + LOG_CHECK_INTERVAL
    while True:
        interval = BUSY_INTERVAL if watcher or reloader.has_old_processes else LOG_CHECK_INTERVAL
        request = requests.wait(min(interval, lines.seconds_until_due()), pipes)
        reloader.processes.fork_restarts()
        lines.step(reloader.config.settings)
        if request in {None, control.Request.RELOAD} and watcher and watcher.take_change():
            request = control.Request.RELOAD
        if request and request.is_about_machines:
            _update_machines(ports, requests, request)
        elif request:
            reloader.reload(requests, request)
        reloader.clean_up()
        if time.monotonic() >= rotate_at:
            rotate_at = time.monotonic() + LOG_CHECK_INTERVAL
            data_folder.rotate_logs(reloader.sources.data)


def _update_machines(ports: Ports | None, requests: control.Requests, request: control.Request) -> None:
    if ports is None:
        requests.finish("a joined machine has no machines", succeeded=False)
        return
    try:
        if request is control.Request.ADMIT_MACHINES:
            ports.admit(requests.report)
        else:
            ports.revoke()
    except (StartError, OSError) as exc:
        requests.finish(str(exc), succeeded=False)
    except Exception as exc:  # noqa: BLE001 - it would stop the server, and with it all runs
        requests.finish(f"unexpected {type(exc).__name__}", succeeded=False)
    else:
        requests.finish("", succeeded=True)


def wait_for_worker(reloader: Reloader, earlier_workers: set[str], timeout: float = READY_TIMEOUT) -> None:
    """Return when the new workers have announced their targets. Those of the previous start may still look alive."""

    def has_new_worker() -> bool:
        return all(probes.ready_workers([url]) - earlier_workers for url in reloader.config.settings.database_urls)

    processes = reloader.processes.all
    supervisor.wait_until(has_new_worker, processes, timeout=timeout, name="the worker", interval=BUSY_INTERVAL)


def commands(procfile: Path | None) -> dict[str, str]:
    """Return the command of each kind of process. The lines of our Procfile work only in its own folder."""
    if procfile or Path.cwd() == ROOT:
        return launcher.read_procfile(procfile or ROOT / "Procfile")
    return {name: shlex.join(launcher.argv(name)) for name in ("release", *COMMANDS)}


def check_task_modules(config: Configuration, *, needs_offer: bool = False) -> module_check.Result:
    """Show problems of the user's modules here, because the worker would write them only to its log."""
    modules = module_check.run(config.env, needs_offer=needs_offer)
    if modules.problems and not config.settings.PUNCTUAL_SKIP_BROKEN_MODULES:
        # a crash leaves no traceback
        is_silent = module_check.FATAL_VARIABLE in modules.worker_env or not modules.output.strip()
        sys.exit(f"{modules.output}punctual: {' '.join(modules.problems)}" if is_silent else modules.output.rstrip())
    for problem in modules.problems:
        supervisor.print_event("warning:", f"{problem} Its tasks wait. Correct it, and run `punctual reload`.")
    for warning in modules.warnings:
        supervisor.print_event("warning:", warning)
    return modules
