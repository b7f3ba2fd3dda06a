"""Finds and ends the programs that the code of an attempt has started.

On Linux, each program gets the mark of its attempt: see `punctual.execution.program_marks`. Other systems have only
the tree of processes. There a program escapes if its parent has ended before the search.
"""

import contextlib
import logging
import math
import multiprocessing
import os
import resource
import signal
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from functools import wraps
from multiprocessing.process import BaseProcess
from typing import Any

import psutil

from app.messages import RunReference
from punctual.execution import program_marks
from punctual.execution.program_marks import RLIMIT_LOCKS, UNLIMITED, mark_of
from workers import programs
from workers.programs import process_reaper
from workers.programs.process_reaper import KILL_TIMEOUT, POLL_INTERVAL

current: ContextVar["Programs | None"] = ContextVar("programs", default=None)
"""The programs of the attempt whose code is executing."""

log = logging.getLogger(__name__)


class _Process:
    """This process, and its latest search for marked programs."""

    mark = UNLIMITED
    """The mark that a program inherits if its start is not seen, as with `os.system`."""
    starting = threading.Lock()
    searched_at = -math.inf
    found: dict[int, list[int]]
    ended: set[int]
    """Processes that had ended before that search, and may still be listed as zombies."""


class Programs:
    """The programs of one attempt."""

    def __init__(self, reference: RunReference) -> None:
        self.mark = mark_of(os.getpid(), reference.run, reference.attempt)
        self.first_start = math.inf
        """When the attempt was first seen to start a program or to fork, on the monotonic clock."""
        self.starts = self.ends = 0
        """The end of a fork is never seen, and that of a subprocess when its `Popen` is awaited or freed."""
        self.last_end = -math.inf
        self.known: set[psutil.Process] = set()
        """The programs that were seen, on systems without marks."""
        self.asked: set[psutil.Process] = set()
        self.kill_at: float | None = None
        """Set when the programs are first asked to end."""
        self.give_up_at = math.inf
        """When to stop waiting for a killed program that hangs in the kernel."""

    @property
    def has_started_any(self) -> bool:
        return self.first_start < math.inf

    def note_start(self) -> None:
        self.first_start = min(self.first_start, time.monotonic())
        self.starts += 1

    def note_end(self) -> None:
        self.last_end = time.monotonic()
        self.ends += 1

    def has_run_at(self, moment: float, margin: float) -> bool:
        """Return whether a program may have been running at a past moment, or within the margin before it."""
        return self.first_start < moment and (self.ends < self.starts or self.last_end > moment - margin)

    @contextlib.contextmanager
    def in_whole_process(self) -> Iterator[None]:
        """Count all programs that this process starts in the block, because it executes no other attempt."""
        token, earlier_mark = current.set(self), _Process.mark
        _mark_process(self.mark)
        try:
            yield
        finally:
            _mark_process(earlier_mark)
            current.reset(token)

    def ask(self, since: float | None = None) -> list[psutil.Process]:
        """Send SIGTERM once to each program, and return those that live. For `since`, see `_marked`."""
        if self.kill_at is None:
            self.kill_at = time.monotonic() + programs.GRACE
        living = self._find(since)
        _send([program for program in living if program not in self.asked], signal.SIGTERM)
        self.asked.update(living)
        return living

    def have_ended(self, since: float | None = None) -> bool:
        """Ask the programs to end, and kill them after their grace period. Repeat this until it returns True."""
        living = self.ask(since)
        assert self.kill_at is not None
        now = time.monotonic()
        if now > self.kill_at:
            _send(living, signal.SIGKILL)
            self.give_up_at = min(self.give_up_at, now + KILL_TIMEOUT)
        return not living or now > self.give_up_at

    def end(self) -> None:
        """End the programs, and wait for that."""
        while not self.have_ended():
            time.sleep(POLL_INTERVAL)

    def leave_to_process(self) -> None:
        """Let further programs of an abandoned attempt end with this process."""
        self.mark = _Process.mark

    def _find(self, since: float | None) -> list[psutil.Process]:
        if program_marks.ARE_AVAILABLE:
            return _marked(self.mark, since)
        for program in _living(self.known.copy()):
            self.known.update(_descendants(program.pid))
        return _living(self.known.copy())


def install() -> None:
    """Mark the programs and forks of attempts in this process. Call it once, after its own fork."""
    _mark_process(mark_of(os.getpid()))
    os.register_at_fork(before=_note_fork, after_in_child=_mark_fork)
    if sys.platform == "linux" and not program_marks.ARE_AVAILABLE:
        log.warning("cannot mark programs, because RLIMIT_LOCKS is restricted: one may outlive its attempt")
    _track_subprocess()
    _track_multiprocessing()
    _track_system()


def _track_system() -> None:
    system = os.system

    @wraps(system)
    def noted_system(command: Any) -> int:
        _note_fork()
        status = system(command)
        if owner := current.get():
            owner.note_end()
        return status

    noted_system.__module__ = "os"  # so that pickle finds it, as for `Pool.map(os.system, commands)`
    os.system = noted_system


def _track_subprocess() -> None:
    start, wait = subprocess.Popen.__init__, subprocess.Popen.wait

    @wraps(wait)
    def wait_noted(self: "subprocess.Popen[Any]", timeout: float | None = None) -> int:
        code = wait(self, timeout)
        vars(self).get("_punctual_end", int)()
        return code

    @wraps(start)
    def start_marked(self: "subprocess.Popen[Any]", *args: Any, **kwargs: Any) -> None:
        owner = current.get()
        if owner is not None:
            owner.note_start()
            vars(self)["_punctual_end"] = weakref.finalize(self, owner.note_end)
        if not program_marks.ARE_AVAILABLE:
            start(self, *args, **kwargs)
            if owner is not None:
                owner.known.update(_processes([self.pid]))
            return
        # All threads share the limit, so they start programs in turn. Marking the child afterwards would miss the
        # programs that it starts first. An `os.system` of another thread during this moment gets the wrong mark.
        with _Process.starting:
            try:
                resource.setrlimit(RLIMIT_LOCKS, (owner.mark if owner else _Process.mark, UNLIMITED))
                start(self, *args, **kwargs)
            finally:  # calls no Python function, because an interruption could arrive at its first instruction
                resource.setrlimit(RLIMIT_LOCKS, (_Process.mark, UNLIMITED))

    subprocess.Popen.__init__, subprocess.Popen.wait = start_marked, wait_noted  # type: ignore[method-assign]


def _track_multiprocessing() -> None:
    # Python 3.14 prefers a fork server, whose children would inherit the output and the context of its first run.
    is_chosen = multiprocessing.get_start_method(allow_none=True) is not None
    if not is_chosen and multiprocessing.get_all_start_methods()[0] == "forkserver":
        multiprocessing.set_start_method("fork")
    start = BaseProcess.start

    @wraps(start)
    def start_marked(self: BaseProcess) -> None:
        owner = current.get()
        mark = owner.mark if owner else _Process.mark
        if owner is not None:
            owner.note_start()
        if not program_marks.ARE_AVAILABLE:
            start(self)
            if owner is not None and self.pid is not None:
                owner.known.update(_processes([self.pid]))
            return
        # A child of `spawn` or `forkserver` inherits another mark. Both sides correct it, because the child may start
        # a program before this call returns, and the attempt may end before the child has loaded its modules.
        vars(self)["_punctual_mark"] = _MarkOnArrival(mark)
        start(self)
        assert self.pid is not None
        with contextlib.suppress(OSError):  # it has ended
            resource.prlimit(self.pid, RLIMIT_LOCKS, (mark, UNLIMITED))

    BaseProcess.start = start_marked  # type: ignore[method-assign]


class _MarkOnArrival:
    """Marks the process that unpickles it."""

    def __init__(self, mark: int) -> None:
        self.mark = mark

    def __reduce__(self) -> tuple[Any, ...]:
        return resource.setrlimit, (RLIMIT_LOCKS, (self.mark, UNLIMITED))


def kill_process(pid: int, references: Iterable[RunReference], number: signal.Signals = signal.SIGKILL) -> None:
    """Kill a process before its programs, because a target could take their end for a success. See `kill_programs`."""
    # listed first, because they cannot be found once their parent has ended
    descendants = [] if program_marks.ARE_AVAILABLE else _descendants(pid)
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
    _send(descendants, signal.SIGKILL)
    kill_programs(pid, references)


def kill_programs(pid: int, references: Iterable[RunReference]) -> None:
    """Kill the programs of these attempts of a process, and those whose attempt is unknown."""
    marks = {mark_of(pid), *(mark_of(pid, reference.run, reference.attempt) for reference in references)}
    with contextlib.suppress(OSError):  # no descriptor is left for the search
        program_marks.kill(marks, pid)


def _mark_process(mark: int) -> None:
    _Process.mark = mark
    program_marks.set_own(mark)


def _note_fork() -> None:
    if owner := current.get():
        owner.note_start()


def _mark_fork() -> None:
    owner = current.get()
    _Process.starting = threading.Lock()  # another thread may have held it
    _mark_process(owner.mark if owner else _Process.mark)


def _marked(mark: int, since: float | None) -> list[psutil.Process]:
    """Return the living programs with a mark.

    A search that began after `since`, on the monotonic clock, is used again. So many attempts can share one.
    """
    if since is None or _Process.searched_at < since:
        _search(ended=set())
    while found := set(_Process.found.get(mark, ())) - _Process.ended:
        if living := _living(_processes(found)):
            return living
        # They may have forked after the search, just before their end. Only another search shows that.
        marked = {pid for each, pids in _Process.found.items() if each >= program_marks.MIN_MARK for pid in pids}
        _search(ended=marked.difference(program.pid for program in _living(_processes(marked))))
    return []


def _search(ended: set[int]) -> None:
    _Process.searched_at, _Process.ended = time.monotonic(), ended
    _Process.found = program_marks.search()


def _descendants(pid: int) -> list[psutil.Process]:
    """Return the descendants of a process, without a reaper, which must stay to clean up."""
    found = []
    with contextlib.suppress(psutil.Error):
        for child in psutil.Process(pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                if process_reaper.__file__ not in child.cmdline():
                    found.append(child)
    return found


def _processes(pids: Iterable[int]) -> Iterator[psutil.Process]:
    for pid in pids:
        with contextlib.suppress(psutil.Error):  # it has ended
            yield psutil.Process(pid)


def _living(processes: Iterable[psutil.Process]) -> list[psutil.Process]:
    living = []
    for process in processes:
        with contextlib.suppress(psutil.Error):  # it has ended
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                living.append(process)
    return living


def _send(processes: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in processes:
        with contextlib.suppress(psutil.Error):  # it has ended, or belongs to another user
            process.send_signal(number)
