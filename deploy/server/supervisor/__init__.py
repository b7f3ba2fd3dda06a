"""Starts processes, keeps them running, and stops them."""

import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Protocol

DATA_VARIABLE = "PUNCTUAL"
"""The environment variable that holds the data folder of each process that this module starts."""

SERVER_VARIABLE = "_PUNCTUAL_SERVER"
"""The environment variable that holds the process id of the `punctual server` to which a process belongs."""


RESTART_DELAY = 0.5
"""Seconds before a process that ended is started again."""

FORK_TIMEOUT = 0.5
"""Seconds that a restart waits for the main thread, which a start or a reload may occupy."""

PORTS = range(20_000, 30_000)
"""Ports for servers. Systems choose higher ones for outgoing connections, which could take the port of a server that
starts slowly."""

POLL_INTERVAL = 0.05

ROUTINE_LINE = re.compile(r'(\[|"level": ")(info|debug)\b')


class StartError(Exception):
    """Something could not be started. The message is for the person who started it."""


@dataclass(frozen=True, kw_only=True)
class Program:
    """A command to run, and how to stop it. Its output goes to `log`, or line by line to a sink."""

    name: str
    argv: Sequence[str]
    cwd: Path
    env: Mapping[str, str]
    log: Path | None = None
    user: int | None = None
    group: int | None = None
    stop_signal: signal.Signals = signal.SIGTERM
    descriptors: Sequence[int] = ()
    """Open files of this process that the program inherits."""
    arguments: Sequence[str] = ()
    """The words of `argv` that follow the line of the Procfile."""

    @property
    def command(self) -> str:
        """The name without its number, such as `worker`."""
        return self.name.partition(".")[0]


class Process(Protocol):
    """A started program."""

    @property
    def pid(self) -> int: ...
    @property
    def returncode(self) -> int | None: ...
    def send_signal(self, number: int, /) -> None: ...
    def wait(self) -> int: ...


class SupervisedProcess:
    """Keeps a program running, in its own session, so that a terminal's Ctrl-C reaches only this process."""

    def __init__(self, program: Program, sink: Callable[[str, str], None]) -> None:
        self.program = program
        self.ended = threading.Event()
        """Set once the program has ended by itself."""
        self.is_restart_due = False
        self.on_start: Callable[[int], None] = lambda _: None
        """Gets the id of each new process."""
        self.request_fork: Callable[[], None] | None = None
        """Asks the main thread to call `restart`."""
        self._sink = sink
        self._log_start = program.log.stat().st_size if program.log and program.log.exists() else 0
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._has_stop_signal = False
        self._process: Process | None = None
        self._thread = threading.Thread(target=self._restart_until_stopped, name=program.name, daemon=True)

    @property
    def pid(self) -> int | None:
        """Return the id of the current or last process, which is also that of its group."""
        return self._process.pid if self._process else None

    def start(self, fork: Callable[[Program], Process] | None = None) -> None:
        """Start the program, this time by `fork` if that is given. May raise StartError."""
        try:
            self._start_process(fork)
        except OSError as exc:
            raise StartError(f"cannot start {self.program.name}: {exc}") from exc
        self._thread.start()

    @property
    def is_running(self) -> bool:
        return self._thread.is_alive()

    @property
    def is_leaving(self) -> bool:
        """Whether it was asked to end, so that it is not restarted."""
        return self._stopping.is_set()

    def log_hint(self) -> str:
        """Return the end of an error message, with the line of the log that probably has the cause."""
        log = self.program.log
        if log is None:
            return "; see its output above"
        # earlier processes have written to the same log, and during a reload the old ones still do
        lines = log.read_bytes()[self._log_start :].decode(errors="replace").splitlines()
        causes = [line.strip() for line in lines if line.strip() and not ROUTINE_LINE.search(line)]
        return f": {causes[-1]} (see {log})" if causes else f"; see {log}"

    def request_leave(self, number: signal.Signals) -> None:
        """Send a signal after which the program ends in its own time. It can still be stopped meanwhile."""
        with self._lock:
            self._stopping.set()
            self.send_signal(number)

    def request_stop(self) -> None:
        """Send the stop signal, unless that was done before, and return at once."""
        with self._lock:  # a restart either happens before this, and its process gets the signal, or not at all
            self._stopping.set()
            if not self._has_stop_signal:
                self.send_signal(self.program.stop_signal)
                self._has_stop_signal = True

    def send_signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            self._process.send_signal(number)

    def wait_or_kill(self, timeout: float) -> None:
        """Wait until the program has ended. After `timeout` seconds kill its whole group."""
        if self._process is None:
            return
        if self._thread.ident is None:  # a signal has interrupted `start` before it started the thread
            kill_group(self._process.pid)
            self._process.wait()
            return
        self._thread.join(timeout)
        if self._process.returncode is None:
            kill_group(self._process.pid)
        self._thread.join()

    def _restart_until_stopped(self) -> None:
        while self._process is not None:
            pid = self._process.pid
            self._process.wait()
            kill_group(pid)  # a dead worker's child processes must not go on without it
            if self._stopping.is_set():
                return
            self.ended.set()
            self._sink(self.program.name, f"ended with code {self._process.returncode}, restarting")
            self._wait_for_restart()

    def _wait_for_restart(self) -> None:
        """Return when the program runs again, or must stop."""
        self._stopping.wait(RESTART_DELAY)
        self.is_restart_due = True
        if self.request_fork:
            self.request_fork()
            self._stopping.wait(FORK_TIMEOUT)
        while not self.restart():
            self._stopping.wait(RESTART_DELAY)

    def restart(self, fork: Callable[[Program], Process] | None = None) -> bool:
        """Start the program again if that is due. Return False if the machine lacks memory or processes."""
        with self._lock:  # the main thread races with this program's thread, and only the first one starts a process
            if self.is_restart_due and not self._stopping.is_set():
                try:
                    self._start_process(fork)
                except OSError:
                    return False
        return True

    def _start_process(self, fork: Callable[[Program], Process] | None) -> None:
        self._process = fork(self.program) if fork else self._spawn()
        self.is_restart_due = False
        self.on_start(self._process.pid)

    def _spawn(self) -> Process:
        process = spawn(self.program)
        if process.stdout:
            threading.Thread(target=self._forward_output, args=(process.stdout,), daemon=True).start()
        return process

    def _forward_output(self, lines: IO[bytes]) -> None:
        with lines:
            for line in lines:
                self._sink(self.program.name, line.decode(errors="replace").rstrip())


def spawn(program: Program) -> subprocess.Popen[bytes]:
    """Start a program in its own session, without restarting it if it ends. May raise OSError."""
    output = program.log.open("ab") if program.log else None
    process = subprocess.Popen(
        program.argv,
        cwd=program.cwd,
        env=program.env,
        user=program.user,
        group=program.group,
        extra_groups=[] if program.user is not None else None,
        stdin=subprocess.DEVNULL,
        stdout=output or subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        pass_fds=program.descriptors,
    )
    if output:
        output.close()
    return process


def stop(processes: Collection[SupervisedProcess], *, time_limit: float = 7.0) -> None:
    """Stop all programs at once, and wait until they have ended. Kill them after `time_limit` seconds."""
    end = time.monotonic() + time_limit
    for process in processes:
        process.request_stop()
    for process in processes:
        process.wait_or_kill(max(0.0, end - time.monotonic()))


def wait_until(
    is_ready: Callable[[], bool],
    processes: Collection[SupervisedProcess],
    *,
    timeout: float,
    name: str,
    interval: float = POLL_INTERVAL,
) -> None:
    """Poll until ready. Raise StartError at the deadline, or if one of the programs ends before it."""
    end = time.monotonic() + timeout
    while True:
        ready = is_ready()
        # checked after `is_ready`, which may read an old state while a program is ending
        for process in processes:
            if process.ended.is_set():
                raise StartError(f"{process.program.name} ended before it was ready{process.log_hint()}")
        if ready:
            return
        if time.monotonic() > end:
            raise StartError(f"{name} was not ready within {timeout:.0f} s")
        time.sleep(interval)


def kill_group(pid: int) -> None:
    """Kill all processes of a group, which has the id of its first process."""
    # macOS answers EPERM if only a zombie is left of a group
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def print_event(name: str, line: str) -> None:
    """Print an event of a program, such as its restart, to standard error. This is the sink of programs that have a
    log."""
    with suppress(OSError):
        print(f"punctual: {name} {line}", file=sys.stderr, flush=True)


def free_port(host: str = "127.0.0.1", preferred: int = 0) -> int:
    """Return the port `preferred` if it is free, else any free one of PORTS."""
    others = secrets.SystemRandom().sample(PORTS, 100)
    for port in [preferred, *others] if preferred else others:
        with suppress(OSError), socket.create_server((host, port)):
            return port
    raise StartError(f"cannot listen on any port of {host}")
