"""Starts the server's processes as forks of the supervisor, so that they share the memory of the code.

Only the main thread forks, because it may hold any lock. While it is busy, a restart runs the command of the Procfile.
A reload forks again, because the supervisor never loads the user's code.
"""

import atexit
import gc
import importlib
import json
import os
import re
import signal
import sys
import threading
import traceback
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from types import ModuleType
from typing import NoReturn

import psutil

from app import settings
from app.settings import hints
from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import settings_file
from deploy.server.supervisor import data_files, interrupts
from deploy.server.systemd import invocation

WORKER_MODULES = (
    "app.broker.apps.deferred_inbox",
    "app.dispatch.sweep",
    "app.monitoring.readiness",
    "app.notifications.transports.mail",
    "app.notifications.transports.webhook",
    "app.runs.apps.app_sending",
    "app.schedule_sync.gates",
    "app.tasks.actions.bulk",
    "app.tasks.actions.deferred",
    "app.tasks.actions.extra_runs",
    "app.telemetry.logs",
    "celery.apps.worker",
    "celery.bin.celery",
    "celery.concurrency.prefork",
    "celery.worker.consumer",
    "kombu.transport.redis",
)
"""The part of SHARED_MODULES that a joined machine needs."""

SHARED_MODULES = (
    *WORKER_MODULES,
    "beat.chores.upkeep",
    "beat.routines.forecaster",
    "beat.chores.repairs",
    "beat.chores.rescue",
    "beat.routines.retention",
    "celery.apps.beat",
    "gunicorn.app.wsgiapp",
    "gunicorn.workers.gthread",
    "redbeat",
    "web.main",
)
"""The modules to load before the forks. None may start a thread, open a connection, or choose a name for its process.

List a module even if only one process needs it, because an import after the fork copies much shared memory.
"""


STORED_VARIABLE = "_PUNCTUAL_STORED"
"""The environment variable with the names of the variables that `restart_interpreter` took from `settings.env`."""

START_VARIABLES = re.compile(r"(PYTHON|LD_|DYLD_|LC_|MALLOC_|SSL_|OPENSSL_|CELERY_|KOMBU_|OTEL_).*|TZ|LANG")
"""Variables that Python or a library reads only once."""


@dataclass(frozen=True)
class LoadedCode:
    """The state of the machine when the supervisor loaded the code."""

    variables: Mapping[str, str]
    files: Mapping[str, float]

    def fits(self, env: Mapping[str, str]) -> bool:
        """Return whether a fork equals a fresh process. That is not so after `pip install` has upgraded a library."""
        is_unchanged = all(_changed_at(file) == time for file, time in self.files.items())
        return is_unchanged and _start_variables(env) == self.variables


def _start_variables(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if START_VARIABLES.fullmatch(name)}


def _changed_at(file: str) -> float:
    try:
        return Path(file).stat().st_mtime
    except OSError:
        return 0.0


class ForkedProcess:
    """A fork, with the part of `subprocess.Popen` that the supervisor uses."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def send_signal(self, number: int) -> None:
        if self.returncode is None:  # afterwards the id may belong to another process
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self) -> int:
        """Return the exit code when the process has ended. Only one thread may call this."""
        if self.returncode is None:
            self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self.returncode


def restart_interpreter(data: Path) -> None:
    """Run this program again with the environment that its forks need, unless it has started with it.

    A fork cannot change what Python has read at its start, such as PYTHONPATH or TZ, nor the variable by which a later
    start recognises the processes of this data folder.
    """
    marks = {supervisor.DATA_VARIABLE: str(data.resolve()), "PYTHONUNBUFFERED": "1"}
    marks[supervisor.SERVER_VARIABLE] = str(os.getpid())
    if not marks.items() <= os.environ.items():
        in_file = settings_file.in_effect(data)
        stored = {name: value for name, value in in_file.items() if not name.startswith(settings.TASK_SECRET_PREFIX)}
        marks[STORED_VARIABLE] = " ".join(stored)
        # this early, because modules compose their messages at their import
        marks[hints.INVOCATION_VARIABLE] = json.dumps(asdict(invocation.in_any_shell(data)))
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | stored | marks)  # noqa: S606


def restore_environment() -> None:
    """Remove the stored settings that `restart_interpreter` has added, because they would hide later changes."""
    for name in os.environ.pop(STORED_VARIABLE, "").split():
        os.environ.pop(name, None)


def server_environment(data: Path) -> dict[str, str]:
    """Return the variables that the running server of a folder was started with, or none if they are unknown."""
    try:
        environ = psutil.Process(int((data / data_files.LOCK).read_bytes())).environ()
    except (psutil.Error, ValueError):
        return {}
    if STORED_VARIABLE not in environ:  # a backup
        return {}
    added = {*environ[STORED_VARIABLE].split(), STORED_VARIABLE, supervisor.DATA_VARIABLE, supervisor.SERVER_VARIABLE}
    added.add(hints.INVOCATION_VARIABLE)
    return {name: value for name, value in environ.items() if name not in added}


def load_code(env: Mapping[str, str], modules: Sequence[str] = SHARED_MODULES) -> LoadedCode:
    """Import the shared modules with these settings, which this process keeps.

    The modules may read only `control.RESTART_SETTINGS` at their import, because all others can differ in a fork.
    """
    _use_environment(env)
    gc.disable()  # a collection would leave gaps, and each process that fills a gap copies the page around it
    for name in modules:
        importlib.import_module(name)
    importlib.import_module("sqlalchemy.orm").configure_mappers()
    gc.freeze()  # later collections would write to each object
    gc.enable()
    files = [vars(module).get("__file__") for module in tuple(sys.modules.values()) if type(module) is ModuleType]
    return LoadedCode(_start_variables(env), {file: _changed_at(file) for file in files if file})


def start(command: str, program: supervisor.Program, arguments: Sequence[str] = ()) -> ForkedProcess:
    """Fork a process that runs a command of the launcher. Call it on the main thread. May raise OSError."""
    # A stop signal must not raise in the fork, because the supervisor's cleanup would stop the databases.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, interrupts.STOP_SIGNALS)
    try:
        # the other threads only wait, for the end of a process or for a changed file
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()
        if pid == 0:
            _run_and_exit(command, program, arguments)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return ForkedProcess(pid)


def _run_and_exit(command: str, program: supervisor.Program, arguments: Sequence[str]) -> NoReturn:
    """Run a command and end as an interpreter would, without returning into the supervisor's code."""
    code = 1
    try:
        code = _run(command, program, arguments)
        threading._shutdown()  # type: ignore[attr-defined]  # noqa: SLF001 - as `multiprocessing` does
        atexit._run_exitfuncs()  # noqa: SLF001
    finally:
        os._exit(code)


def _run(command: str, program: supervisor.Program, arguments: Sequence[str]) -> int:
    try:
        _leave_supervisor(command, program)
        sys.exit(launcher.main(command, *arguments))
    except SystemExit as end:
        if end.code is None or isinstance(end.code, int):
            return end.code or 0
        print(end.code, file=sys.stderr)
    except BaseException:  # noqa: BLE001 - the interpreter would print it
        traceback.print_exc()
    return 1


def _leave_supervisor(command: str, program: supervisor.Program) -> None:
    os.setsid()
    os.chdir(program.cwd)  # a deploy may have replaced the supervisor's folder
    with Path(os.devnull).open("rb") as nothing, (program.log or Path(os.devnull)).open("ab") as log:
        # Such as the lock on the data folder. They are not closed, because their objects would close them again.
        for descriptor in _open_descriptors() - {log.fileno(), nothing.fileno(), *program.descriptors}:
            os.dup2(nothing.fileno(), descriptor, inheritable=descriptor == 0)
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    with suppress(OSError):  # for `ps -e` and `top` on Linux, because all forks have the supervisor's arguments
        Path("/proc/self/comm").write_text(f"punctual-{command}", encoding="ascii")
    _use_environment(program.env)
    importlib.invalidate_caches()  # the user's folders may have other files than at the supervisor's start
    importlib.import_module("app.telemetry.metrics").use_new_folder()
    for number in interrupts.STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, interrupts.STOP_SIGNALS)


def _open_descriptors() -> set[int]:
    found = set()
    for path in list(Path("/dev/fd").iterdir()):
        with suppress(OSError):  # the descriptor of this listing is already closed
            os.fstat(int(path.name))
            found.add(int(path.name))
    return found


def _use_environment(env: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(env)
    settings.load.cache_clear()
