"""The steps of a reload: check, start new processes beside the old ones, and only then end the old ones.

Until the last step, a failure leaves the old processes as they are.
"""

import signal
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial

from app import redaction
from app.messages import CALLS_QUEUE, DEFAULT_QUEUE
from app.notifications.transports import channel_urls
from deploy.server import supervisor
from deploy.server.folder import control
from deploy.server.folder.configuration import Configuration, Sources
from deploy.server.locations import ROOT
from deploy.server.running.children import module_check, stopping
from deploy.server.running.children.processes import Processes, of_command
from deploy.server.running.reloading import probes
from deploy.server.stores import database
from deploy.server.supervisor import Program, StartError, SupervisedProcess

DRAIN_SIGNAL = signal.SIGUSR2
"""See `workers.node.drain`."""

READY_TIMEOUT = 300.0
"""Seconds in which processes must be ready. The first start on a small, busy machine also compiles all modules."""

DRAIN_TIMEOUT = 30.0
"""Seconds to wait until the old workers confirm that they start no further run."""

LIMIT_TIMEOUT = 75.0
"""Seconds for which new processes may wait at PostgreSQL's connection limit. They keep other clients out meanwhile.

Idle connections of the old processes close after a minute, which may make enough room.
"""

QUERY_INTERVAL = 0.2


class Reloader:
    """Reloads a server. Use it only on the main thread, which alone may fork."""

    def __init__(self, sources: Sources, config: Configuration, processes: Processes) -> None:
        self.sources = sources
        self.config = config
        """The settings of the processes that take new work."""
        self.processes = processes
        self.migrations = _list_migrations()
        self.on_check: Callable[[module_check.Result], None] = lambda _: None
        self.kill_at: dict[SupervisedProcess, float] = {}
        """The deadlines of replaced processes. Workers have none."""

    def reload(self, requests: control.Requests, request: control.Request) -> None:
        old = [process for process in self.processes.all if not process.is_leaving]
        try:
            config, modules = self._check(requests.report)
            breaks_tasks = self._check_tasks(config, modules, request, requests.report)
            if breaks_tasks and request is not control.Request.RELOAD:
                text = "a reload would break tasks. The server runs as before."
                requests.finish(text, succeeded=False, breaks_tasks=True)
                return
            if request is control.Request.CHECK:
                requests.finish("A reload would break no task. Nothing was changed.", succeeded=True)
                return
            programs = self.processes.programs(replace(config, env={**config.env, **modules.worker_env}))
            self._start(programs, config, requests.report)
        except Exception as exc:  # noqa: BLE001 - any other error would stop the server, and with it all runs
            self._retire([each for each in self.processes.all if each not in old and not each.is_leaving])
            requests.finish(f"{_describe(exc).rstrip('.')}. The server runs as before.", succeeded=False)
            return
        self._retire(old)
        self.config = config
        try:
            config.record(self.sources.data, modules.digests)
            self._replace_flower(old, programs)
        except (StartError, OSError) as exc:
            requests.report(f"warning: {exc}")
        requests.finish(self._wait_for_old_workers(), succeeded=True)

    def _check(self, report: Callable[[str], None]) -> tuple[Configuration, module_check.Result]:
        report("  checking the settings and the task modules")
        if self.processes.web_socket is None and not self.config.machine:
            raise StartError("the commands of another Procfile cannot be reloaded, so restart the server")
        if _list_migrations() != self.migrations:
            duty = "" if self.config.machine else " and must migrate its database"
            raise StartError(f"Punctual was upgraded{duty}, so restart the server")
        config = self.sources.read(self.config)
        before, after = vars(self.config.settings), vars(config.settings)
        if changed := [name for name in control.RESTART_SETTINGS if before[name] != after[name]]:
            raise StartError(f"{', '.join(changed)}: only a restart can change this. Restart, or undo the change")
        if config.machine and not probes.has_database(config.settings):
            raise StartError("this machine cannot reach its server. Run `punctual doctor`, and reload later")
        _report_libraries(report)  # first, because they may be why a module is broken
        modules = module_check.run(config.env, needs_offer=True)
        self.on_check(modules)
        if modules.problems:
            raise StartError(" ".join(modules.problems))
        for note in self.sources.notes():
            report(f"note: {note}")
        for warning in [*modules.warnings, *channel_urls.warnings(config.settings.PUNCTUAL_CHANNEL_NAME)]:
            report(f"warning: {warning}")
        return config, modules

    def _check_tasks(
        self,
        config: Configuration,
        modules: module_check.Result,
        request: control.Request,
        report: Callable[[str], None],
    ) -> bool:
        """Report the tasks that could not run after the reload. Return whether any of them can run now."""
        from deploy.server.running.reloading import task_check  # noqa: PLC0415 - its imports read the settings

        pids = [worker.pid for worker in of_command(self.processes.all, "worker")]
        offer = modules.offer
        if config.queues != self.config.queues:
            offer = offer | {"queues": config.queues or [DEFAULT_QUEUE, CALLS_QUEUE]}
        try:
            found = task_check.compare(self.config.settings, offer, pids, config.settings.PUNCTUAL_CHANNEL_NAME)
            if request is control.Request.CHECK:
                found.new.extend(task_check.check_calls(self.config.settings, config, pids))
        except Exception as exc:  # no stored task may keep a correction from being deployed
            problem = task_check.describe_failure(exc)
            if request is control.Request.CHECK:
                raise StartError(problem) from exc
            report(f"warning: {problem}")
            return False
        for line in (*found.remaining, *found.new):
            report(f"warning: {line}")
        return bool(found.new)

    def _start(self, programs: Collection[Program], config: Configuration, report: Callable[[str], None]) -> None:
        report("  starting new processes")
        if self.processes.code and not self.processes.code.fits(config.env):
            report(
                "note: libraries or Python's variables have changed, so the server needs more memory until a restart"
            )
        # web first, because it checks further settings, and a new worker would already execute runs
        webs = [self.processes.start(program) for program in programs if program.command == "web"]
        for web in webs:
            supervisor.wait_until(partial(probes.has_web_started, web), [web], timeout=READY_TIMEOUT, name="web")
        nodes = [self.processes.start(program) for program in programs if program.command in {"beat", "worker"}]
        limit = database.LimitWatch(config.settings.DATABASE_URL, lambda line: report(f"  {line}"))

        def have_started() -> bool:
            if limit.check() > LIMIT_TIMEOUT:
                advice = "A reload needs twice the connections: raise the limit, or restart the server"
                raise StartError(f"{limit.refusal} {advice}")
            found = probes.find_nodes(nodes, config.settings)
            for node in found.values():
                for problem in node.details.get("broken_modules", {}).values():  # it has changed since the check
                    raise StartError(problem)
            return len(found) == len(nodes) and not any(node.details.get("is_starting") for node in found.values())

        supervisor.wait_until(
            have_started, [*webs, *nodes], timeout=READY_TIMEOUT, name="a beat or a worker", interval=QUERY_INTERVAL
        )

    def _retire(self, processes: Collection[SupervisedProcess]) -> None:
        """Let workers finish their runs, and stop the others. A worker of a failed reload may have runs too."""
        for process in processes:
            if process.program.command == "worker":
                process.request_leave(DRAIN_SIGNAL)
            else:
                process.request_stop()
                grace = self.config.settings.PUNCTUAL_SHUTDOWN_GRACE
                self.kill_at[process] = time.monotonic() + grace + stopping.KILL_AFTER

    def _replace_flower(self, old: Collection[SupervisedProcess], programs: Collection[Program]) -> None:
        """Start Flower only after the end of the old one, because it cannot share its port."""
        supervisor.stop(of_command(old, "flower"))
        for program in programs:
            if program.command == "flower":
                self.processes.start(program)

    def _wait_for_old_workers(self) -> str:
        """Wait until they start no further run. Return the last lines for the user."""
        settings = self.config.settings
        workers = [worker for worker in of_command(self.processes.all, "worker") if worker.is_leaving]
        text = "Reloaded. New runs use the new code and settings."
        try:
            has_drained = partial(probes.have_drained, workers, settings)
            supervisor.wait_until(has_drained, [], timeout=DRAIN_TIMEOUT, name="", interval=QUERY_INTERVAL)
        except StartError:
            text = "Reloaded, but an old worker does not answer, and may still start runs. Check its log."
        if tasks := probes.running_tasks(workers, settings):
            text += (
                f"\nThe old code still finishes {stopping.describe_runs(tasks)}. The System page shows the progress."
            )
        return text

    @property
    def has_old_processes(self) -> bool:
        return any(process.is_leaving for process in self.processes.all)

    def clean_up(self) -> None:
        """Kill replaced processes that are overdue, and forget those that have ended."""
        for process, kill_at in self.kill_at.items():
            if time.monotonic() > kill_at:
                process.wait_or_kill(0)
        for process in self.processes.forget_ended():
            self.kill_at.pop(process, None)
            if process.program.command == "worker":
                supervisor.print_event("reload:", f"an old {process.program.name} has ended")


def _describe(exc: Exception) -> str:
    if isinstance(exc, StartError | OSError):
        return str(exc)
    return redaction.mask_text(f"unexpected {type(exc).__name__}: {exc}")


def _report_libraries(report: Callable[[str], None]) -> None:
    from deploy.server.running.children import libraries  # noqa: PLC0415 - a server that never reloads saves the memory

    if wrong := libraries.find_unsupported():
        report(f"warning: unsupported libraries: {'; '.join(wrong)}. {libraries.remedy()}")


def _list_migrations() -> set[str]:
    with suppress(OSError):  # an upgrade to another version of Python removes the folder
        return {path.name for path in (ROOT / "alembic/versions").iterdir() if path.suffix == ".py"}
    return set()
