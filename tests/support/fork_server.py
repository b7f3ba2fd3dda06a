"""Starts processes of the Procfile as forks of a parent that has loaded their code, which takes 3 s for each process.

As a program, this module is that parent. It reads one request per line, and answers with the id of the new process.
"""

import gc
import importlib
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from app import settings
from deploy.server import supervisor
from deploy.server.running.children import forks

ROOT = Path(__file__).parents[2]

READS_SETTINGS = "app.broker.celery_app"
"""This module reads the settings when it is imported. So each fork must import it, and the modules that need it."""

WEB_LIBRARIES = ("flask_cors", "flask_smorest", "flask_swagger_ui", "limits")
"""The libraries that `web.main` imports only after READS_SETTINGS."""


class ForkServer:
    """The parent, as the tests see it."""

    def __init__(self):
        self._parent = subprocess.Popen(
            [sys.executable, "-u", "-m", "support.fork_server"], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    def spawn(self, command, options, program):
        """Start a command of the Procfile with the environment and the log of `program`."""
        exit_file = program.log.with_suffix(".exit")
        exit_file.unlink(missing_ok=True)
        program.log.touch()
        request = {"command": command, "options": options, "env": dict(program.env), "log": str(program.log)}
        self._parent.stdin.write(json.dumps(request).encode() + b"\n")
        self._parent.stdin.flush()
        answer = self._parent.stdout.readline()
        assert answer, "the parent of the forks has ended; see its standard error"
        return Fork(int(answer), exit_file)

    def close(self):
        self._parent.stdin.close()
        self._parent.stdout.close()
        self._parent.wait()


class Fork:
    """The part of `subprocess.Popen` that the tests use. A fork is not their child, so its exit code is in a file."""

    def __init__(self, pid, exit_file):
        self.pid = pid
        self._exit_file = exit_file

    def poll(self):
        with suppress(FileNotFoundError, ValueError):  # the file is empty for a moment
            return int(self._exit_file.read_text(encoding="ascii"))
        return None

    def wait(self, timeout=60):
        end = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > end:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            time.sleep(0.01)
        return code

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it has ended, but its exit code is not written yet
                os.kill(self.pid, number)


def load_code():
    gc.disable()
    sys.modules[READS_SETTINGS] = None  # makes its import fail
    for name in (*forks.SHARED_MODULES, *WEB_LIBRARIES):
        try:
            importlib.import_module(name)
        except ImportError as exc:
            if exc.name != READS_SETTINGS:
                raise
    del sys.modules[READS_SETTINGS]
    if settings.load.cache_info().misses:
        sys.exit(f"a module besides {READS_SETTINGS} reads the settings at its import, so forks would get wrong ones")
    importlib.import_module("sqlalchemy.orm").configure_mappers()
    gc.freeze()
    gc.enable()


def start_and_wait(command, options, env, log):
    """Start a process, print its id, and write its exit code when it has ended."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C, the tests still wait for the exit code
    # Python reads these variables only at its start.
    sys.path[:0] = filter(None, env.get("PYTHONPATH", "").split(os.pathsep))
    os.environ.pop("TZ", None)
    os.environ.update(env)
    time.tzset()
    program = supervisor.Program(name=command, argv=[], cwd=ROOT, env=env, log=Path(log))
    process = forks.start(command, program, options)
    # A test may kill the process's group at once, so the group must exist first.
    with suppress(ProcessLookupError):
        while os.getpgid(process.pid) != process.pid:
            time.sleep(0.001)
    print(process.pid)
    os.closerange(0, 2)  # otherwise the tests would not notice the end of the parent
    program.log.with_suffix(".exit").write_text(str(process.wait()), encoding="ascii")


def serve():
    load_code()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # leaves no zombies
    parent = os.getpid()
    for line in sys.stdin:
        if os.fork() == 0:
            try:
                start_and_wait(**json.loads(line))
            except BaseException:  # noqa: BLE001 - this fork must not go on reading requests
                sys.excepthook(*sys.exc_info())
                if os.getppid() == parent:  # it may have ended already
                    os.kill(parent, signal.SIGKILL)  # or the tests would wait for the answer forever
            finally:
                os._exit(0)


if __name__ == "__main__":
    serve()
