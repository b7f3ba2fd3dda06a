"""Stops cancelled and lost attempts in the pool processes of an app. Tasks in threads cannot be interrupted."""

import contextlib
import mmap
import os
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

SIGNAL = signal.SIGUSR2

MEMORY_SIZE = 16 * 1024

Attempt = tuple[str, int]
"""The id of a run and the number of an attempt."""


def attempt_of(reference: Mapping[str, Any]) -> Attempt:
    return reference["run"], reference["attempt"]


class Orders:
    """Punctual's verdicts, `cancel` or `lost`, in memory that the main process shares with its pool."""

    def __init__(self) -> None:
        self.memory = mmap.mmap(-1, MEMORY_SIZE)
        self.executions: dict[tuple[Attempt, str], int] = {}
        """The process that executes each message of an attempt, by attempt and message id."""

    def track(self, report: Mapping[str, Any], message_id: str) -> None:
        """Note that an execution has started, was handed on, or has ended."""
        run, number = attempt = attempt_of(report["run"])
        key = attempt, message_id
        if report["kind"] == "started":
            self.executions[key] = report["process"]
            self.send({(run, number - 1): "lost"})  # superseded, and heartbeats name only one attempt of a run
        # after `waiting`, another process may already continue the run
        elif report["kind"] != "waiting" or self.executions.get(key) == report["process"]:
            self.executions.pop(key, None)

    def is_executing(self, report: Mapping[str, Any], message_id: str) -> bool:
        return bool(self.executions.get((attempt_of(report["run"]), message_id)) == report["process"])

    def dead_processes(self) -> Iterator[tuple[str, int]]:
        """Yield the message id and the process of each execution whose process no longer exists."""
        for (_, message_id), process in self.executions.copy().items():
            try:
                os.kill(process, 0)
            except OSError:
                yield message_id, process

    def follow(self, answer: Mapping[str, Any]) -> None:
        """Interrupt the attempts that an answer of Punctual names. Older releases name only their runs."""
        cancelled = [(*attempt, "cancel") for attempt, _ in tuple(self.executions) if attempt[0] in answer["cancel"]]
        self.send({(run, number): verdict for run, number, verdict in answer.get("stop", cancelled)})

    def send(self, verdicts: Mapping[Attempt, str]) -> None:
        """Signal the processes of these attempts. One may have started another run, so each checks with `has`."""
        attempts = {process: attempt for (attempt, _), process in self.executions.copy().items() if attempt in verdicts}
        if attempts:
            lines = b"".join(_line(attempt, verdicts[attempt]) for attempt in attempts.values())
            self.memory[:] = lines[:MEMORY_SIZE].ljust(MEMORY_SIZE)
        for process in attempts.keys() - {os.getpid()}:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, SIGNAL)

    def has(self, attempt: Attempt, verdict: str) -> bool:
        return self.memory.find(_line(attempt, verdict), 0) >= 0


def kill_children(seconds: float) -> None:
    """Kill the descendants of this process that began in the last seconds. Only Linux lists them without a library."""
    with contextlib.suppress(OSError):
        since = float(Path("/proc/uptime").read_bytes().split()[0]) - seconds - 0.1
        parents, found = dict(_parents(since)), [os.getpid()]
        for pid in found:
            found.extend([child for child, parent in parents.items() if parent == pid])
        for pid in found[1:]:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)


def _parents(since: float) -> Iterator[tuple[int, int]]:
    """Yield each process that began after this uptime, with its parent."""
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            if int(fields[19]) / os.sysconf("SC_CLK_TCK") >= since:
                yield int(folder.name), int(fields[1])


def _line(attempt: Attempt, verdict: str) -> bytes:
    return f"{attempt[0]} {attempt[1]} {verdict}\n".encode()
