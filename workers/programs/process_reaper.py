"""Starts the programs of `shell.run` and cleans up after them, as one process between a worker and all its programs.

Started as `python -I -S process_reaper.py GRACE LEFTOVER_TIMEOUT`. Its standard input is a socket that brings
START and four descriptors of each program: a line for the answer, the request, and the program's two streams. With
`keep_daemons`, the read ends of these streams follow.

A successful program has not finished while it has leftovers in this session: only the worker's timeout ends that wait.
Daemons, which have their own session, and all leftovers of a failed program get LEFTOVER_TIMEOUT seconds to end by
themselves, at most until the deadline. The line closes when the worker gives up, and also when it is killed. Then, or
after that wait, all processes that the program has started are asked to end, and are killed after GRACE seconds.

With `keep_daemons`, a successful program finishes when its streams close, or at the deadline, and its leftovers stay.

On Linux this includes processes that have left the program's group. A program adopts its orphans while it lives, and
this process adopts them afterwards. So every child of this process that is no program is a leftover.

Imports nothing from Punctual, so that it starts quickly. Only the forked child reads a request, so that no program can
find the secrets of another one here.
"""

import contextlib
import ctypes
import marshal
import math
import os
import resource
import select
import selectors
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NoReturn

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36

RLIMIT_LOCKS = 10
"""A limit that Linux does not enforce. It holds the pid of a program, because descendants inherit it even in a new
session. So a program never waits for the leftovers of another one."""

START = struct.Struct("d256s")
"""The message that starts a program: the monotonic time until which its daemons may run, and a byte for each exit code,
which is 1 for a success."""

KILL_TIMEOUT = 1.0
"""Seconds to wait for killed processes. A process that hangs in the kernel is left alone."""

POLL_INTERVAL = 0.02
"""Seconds between two checks of processes that should end."""

WAIT_INTERVAL = 0.25
"""Seconds between two checks of leftovers that may still run. The end of a child wakes this process at once."""

QUIET_WAIT = 1.0
"""Seconds until the worker gets the names of the leftovers that a program waits for."""

UNNAMED = "a process"

NICENESS = 5
"""Lowers the priority of programs, so that hundreds of them do not delay the heartbeats of their worker."""

_LIBC = ctypes.CDLL(None)

RESTORED_SIGNALS = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGPIPE,
    signal.SIGUSR1,
    signal.SIGXFSZ,
)
"""Signals whose default behaviour is restored for the program, because the worker may have changed it."""


class _Program:
    """A program, its process group and its leftovers."""

    def __init__(self, pid: int, line: int, outputs: list[int], deadline: float, successes: bytes) -> None:
        self.pid = pid
        self.line = line
        self.outputs = outputs
        """The read ends of its streams. Only a program with `keep_daemons` has them."""
        self.deadline = deadline
        self.successes = successes
        self.code: int | None = None
        self.leftovers: set[int] = set()
        self.announce_at = math.inf

    @property
    def has_succeeded(self) -> bool:
        return self.code is not None and self.code >= 0 and bool(self.successes[self.code])

    def divide(self) -> tuple[set[int], set[int]]:
        """Return the leftovers that a successful program waits for, and the others."""
        work = {pid for pid in self.leftovers if self.has_succeeded and os.getsid(pid) == os.getsid(0)}
        return work, self.leftovers - work

    def announce(self, awaited: set[int], now: float) -> None:
        """Send the names of the awaited leftovers to the worker, once and only after a while."""
        if now > self.announce_at:
            self.announce_at = math.inf
            _answer(self.line, "waiting", _names(awaited.union(*map(_listed_children, awaited))))

    def signal(self, number: int) -> bool:
        """Send a signal to all its processes. Return whether there are any."""
        # members of the group must not get a signal twice
        pids = [-self.pid, *(pid for pid in self.leftovers if os.getpgid(pid) != self.pid)]
        if self.code is None and number != signal.SIGTERM:  # it may have left its group
            pids.append(self.pid)
        return sum(_kill(pid, number) for pid in pids) > 0


class _Reaper:
    """All programs of one process of a worker."""

    def __init__(self, requests: socket.socket, grace: float, leftover_timeout: float) -> None:
        self.requests = requests
        self.grace = grace
        self.leftover_timeout = leftover_timeout
        self.programs: dict[int, _Program] = {}
        self.stop_at: dict[_Program, float] = {}
        """The programs that have ended, and whose leftovers may still run."""
        self.kill_at: dict[_Program, float] = {}
        """The programs whose processes were asked to end."""
        self.leftovers: set[int] = set()
        self.released: set[int] = set()
        """The pids of finished programs whose leftovers stay."""
        self.selector = selectors.DefaultSelector()

    def run(self) -> None:
        """Work until the worker has closed its socket, all programs have ended, and no daemon has their streams."""
        _set_origin()  # with the inherited mark, its worker would kill it before it has cleaned up
        _prctl(PR_SET_CHILD_SUBREAPER, 1)
        for signum in (signal.SIGINT, signal.SIGHUP):
            signal.signal(signum, signal.SIG_IGN)  # these signals are meant for the programs
        signal.signal(signal.SIGTERM, self._note_sigterm)
        wakeup = _wake_on_children()
        self.selector.register(wakeup, selectors.EVENT_READ, lambda: wakeup.recv(4096))
        self.selector.register(self.requests, selectors.EVENT_READ, self._start)
        while self.programs or len(self.selector.get_map()) > 1:
            interval = WAIT_INTERVAL if self.stop_at else None
            for key, _ in self.selector.select(POLL_INTERVAL if self.kill_at else interval):
                key.data()
            if self._reap() or self.stop_at or self.kill_at:
                self._adopt()
                self._wait()
                self._clear()

    def _note_sigterm(self, *_: object) -> None:
        """Report a signal to all processes. One to the worker's group reaches neither this process nor a program."""
        for program in tuple(self.programs.values()):
            _answer(program.line, "signalled", 1)

    def _start(self) -> None:
        data, descriptors, _, _ = socket.recv_fds(self.requests, START.size, 6)
        if not data:
            self.selector.unregister(self.requests)
            os.dup2(1, 2)  # this process may outlive the worker, and must not keep the worker's log open
            return
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)  # noqa: FBT003 - has no keywords
        line, reaper = descriptors[0], os.getpid()
        try:
            pid = os.fork() or _become(reaper, *descriptors[:4])
        except OSError as exc:  # too many processes
            _answer(line, "shortage", exc.strerror)
        else:
            with contextlib.suppress(OSError):
                os.setpgid(pid, pid)  # both processes do this, so that the group exists before any signal
            _answer(line, "group", pid)
            program = self.programs[pid] = _Program(pid, line, descriptors[4:], *START.unpack(data))
            descriptors = descriptors[1:4]
            self.selector.register(line, selectors.EVENT_READ, lambda: self._end(program))
        for descriptor in descriptors:
            os.close(descriptor)

    def _end(self, program: _Program) -> None:
        if program.outputs and program.has_succeeded and _has_no_writer(program.line):
            self._release(program)  # the worker has died. A cancellation closes only its half of the line
        elif program not in self.kill_at:
            self.selector.unregister(program.line)
            self.stop_at.pop(program, None)
            self.kill_at[program] = time.monotonic() + self.grace
            program.signal(signal.SIGTERM)

    def _release(self, program: _Program) -> None:
        """Answer for a successful program, and let its leftovers run."""
        del self.stop_at[program], self.programs[program.pid]
        if program.leftovers:
            self.released.add(program.pid)
        _answer(program.line, "code", program.code)
        with socket.socket(fileno=os.dup(program.line)) as line, contextlib.suppress(OSError):
            line.shutdown(socket.SHUT_WR)
        self.selector.modify(program.line, selectors.EVENT_READ, partial(self._take_outputs, program))

    def _take_outputs(self, program: _Program) -> None:
        """Read the streams once the worker has closed the line, because SIGPIPE would end a daemon that prints."""
        self._close(program.line)
        for output in program.outputs:
            self.selector.register(output, selectors.EVENT_READ, partial(self._discard, output))

    def _discard(self, output: int) -> None:
        with contextlib.suppress(BlockingIOError):
            if not os.read(output, 2**16):
                self._close(output)

    def _close(self, descriptor: int) -> None:
        self.selector.unregister(descriptor)
        os.close(descriptor)

    def _reap(self) -> bool:
        """Collect ended processes. Return whether there were any."""
        has_reaped = False
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                has_reaped = True
                self._forget(ended[0])
                if program := self.programs.get(ended[0]):
                    program.code = os.waitstatus_to_exitcode(ended[1])
                    if program not in self.kill_at:
                        program.announce_at = min(time.monotonic() + QUIET_WAIT, program.deadline)
                        self._allow_leftovers(program)
        return has_reaped

    def _allow_leftovers(self, program: _Program) -> None:
        self.stop_at[program] = min(time.monotonic() + self.leftover_timeout, program.deadline)

    def _forget(self, pid: int) -> None:
        if pid in self.leftovers:
            self.leftovers.remove(pid)
            for program in self.programs.values():
                program.leftovers.discard(pid)

    def _adopt(self) -> None:
        """Assign new leftovers to their programs. If the origin is unknown, all programs that have ended wait."""
        new = set(_children()) - self.programs.keys() - self.leftovers
        self.leftovers |= new
        if self._reap():  # a program may have ended just before the list was read, or just after
            self._adopt()
        for pid in new & self.leftovers:
            origin = self.programs.get(_origin(pid)) or self.programs.get(os.getpgid(pid))
            owners = [origin] if origin else [each for each in self.programs.values() if each.code is not None]
            if not origin and self.released and (not owners or self.released & {_origin(pid), os.getpgid(pid)}):
                continue
            for owner in owners:
                owner.leftovers.add(pid)
            is_late = all(owner in self.kill_at for owner in owners)
            if is_late and os.getpgid(pid) not in self.programs:  # otherwise it got the signal with its group
                _kill(pid, signal.SIGTERM)

    def _wait(self) -> None:
        """End the wait of programs that have no leftovers, or whose leftovers have had their time."""
        now = time.monotonic()
        for program, stop_at in tuple(self.stop_at.items()):
            if program.outputs and program.has_succeeded:
                if now > program.deadline or all(map(_has_no_writer, program.outputs)):
                    self._release(program)
                else:
                    program.announce(program.leftovers, now)
                continue
            work, others = program.divide()
            if not (work or (program.has_succeeded and _kill(-program.pid, 0))):  # other systems know only the group
                if now > stop_at and program.signal(0):
                    _answer(program.line, "killed", _names(others))
                if now > stop_at or not program.signal(0):
                    self._end(program)
                continue
            program.announce(work, now)
            if not (others and work and _files(work, "0") <= _files(others, "*") - {os.devnull}):
                self._allow_leftovers(program)  # the work may need the daemons
            elif now > stop_at:  # it reads from them, as the proxy of a persistent ssh does, so it ends only after them
                _answer(program.line, "killed", _names(others))
                for pid in others:
                    _kill(pid, signal.SIGKILL if now > stop_at + self.grace else signal.SIGTERM)

    def _clear(self) -> None:
        """Kill processes whose grace period is over, and answer for the programs that have none left."""
        now = time.monotonic()
        for program, kill_at in tuple(self.kill_at.items()):
            if not program.signal(signal.SIGKILL if now > kill_at else 0) or now > kill_at + KILL_TIMEOUT:
                _answer(program.line, "code", -signal.SIGKILL if program.code is None else program.code)
                del self.kill_at[program], self.programs[program.pid]
                for descriptor in (program.line, *program.outputs):
                    os.close(descriptor)


def _become(reaper: int, line: int, request: int, stdout: int, stderr: int) -> NoReturn:
    try:
        os.setpgid(0, 0)
        _prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        _prctl(PR_SET_CHILD_SUBREAPER, 1)
        for signum in RESTORED_SIGNALS:
            signal.signal(signum, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        for number, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), stdout, stderr)):
            os.dup2(descriptor, number)
        argv, env, cwd = marshal.loads(os.fdopen(request, "rb").read())  # noqa: S302 - from the worker
        _change_folder(cwd)
        os.nice(NICENESS)
        _set_origin()
        if os.getppid() == reaper:  # otherwise the parent died before PR_SET_PDEATHSIG was set
            os.execvpe(argv[0], argv, env)  # noqa: S606 - the very purpose
    except (OSError, ValueError) as exc:
        _answer(line, "error", getattr(exc, "strerror", None) or exc)
    finally:
        os._exit(127)


def _change_folder(cwd: str | None) -> None:
    try:
        if cwd is not None:
            os.chdir(cwd)
    except OSError as exc:
        raise ValueError(str(exc)) from exc  # so that the answer names the folder


def _set_origin() -> None:
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError):  # the hard limit may be lower
            resource.setrlimit(RLIMIT_LOCKS, (os.getpid(), resource.getrlimit(RLIMIT_LOCKS)[1]))


def _origin(pid: int) -> int:
    """Return the pid of the program that started a process. It is 0 or any other number if the mark was lost."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # it may belong to another user
            return resource.prlimit(pid, RLIMIT_LOCKS)[0]
    return 0


def _names(pids: set[int]) -> str:
    names = set()
    for pid in pids:
        with contextlib.suppress(OSError):
            names.add(" ".join(Path(f"/proc/{pid}/comm").read_text(errors="replace").split()))
    return ", ".join(sorted(names)) or UNNAMED


def _files(pids: set[int], descriptors: str) -> set[str]:
    """Return the names of open files and pipes. A process that hides them counts as one unknown file."""
    found = set()
    for pid in pids:
        try:
            found |= {str(link.readlink()) for link in Path(f"/proc/{pid}/fd").glob(descriptors)} or {str(pid)}
        except OSError:
            found.add(str(pid))
    return found


def _has_no_writer(pipe: int) -> bool:
    hangups = select.poll()
    hangups.register(pipe, select.POLLHUP)
    return bool(hangups.poll(0))


def _answer(line: int, name: str, value: object) -> None:
    with contextlib.suppress(OSError):  # the worker has ended
        os.write(line, f"{name} {value}\n".encode(errors="replace"))


def _kill(pid: int, number: int) -> bool:
    with contextlib.suppress(OSError):
        os.kill(pid, number)
        return True
    return False


def _wake_on_children() -> socket.socket:
    """Return a socket that becomes readable when a child has ended."""
    woken, waking = socket.socketpair()
    waking.settimeout(0)
    signal.set_wakeup_fd(waking.detach(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    return woken


def _listed_children(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split()))
    return []


def _children() -> Iterator[int]:
    """Yield the children of this process, on Linux."""
    if Path("/proc/thread-self/children").exists():  # much quicker, but not every kernel has this file
        yield from _listed_children(os.getpid())
        return
    me = str(os.getpid()).encode()
    for stat in Path("/proc").glob("[0-9]*/stat") if sys.platform == "linux" else ():
        with contextlib.suppress(OSError):  # the process may have ended
            # the fields after the name, which may contain anything: state, parent
            if stat.read_bytes().rpartition(b")")[2].split()[1] == me:
                yield int(stat.parent.name)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        _LIBC.prctl(option, value, 0, 0, 0)


if __name__ == "__main__":
    _Reaper(socket.socket(fileno=0), float(sys.argv[1]), float(sys.argv[2])).run()
