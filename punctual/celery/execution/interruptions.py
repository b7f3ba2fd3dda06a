"""Stops cancelled and lost attempts in the pool processes of an app. Tasks in threads cannot be interrupted."""

import contextlib
import os
import signal
from collections.abc import Iterator, Mapping
from typing import Any
from uuid import UUID

from punctual.celery.execution.spawning import SharedMemory
from punctual.execution import program_marks

SIGNAL = getattr(signal, "SIGUSR2", 0)  # on Windows, an app may send calls, but its worker is refused

INTERRUPTED = frozenset({"SoftTimeLimitExceeded", "TimeLimitExceeded", "WorkerLostError"})
"""The errors after which the programs of a task are killed, because the task could not wait for them."""

Attempt = tuple[str, int]
"""The id of a run and the number of an attempt."""


def attempt_of(reference: Mapping[str, Any]) -> Attempt:
    return reference["run"], reference["attempt"]


class Orders:
    """Punctual's verdicts, `cancel` or `lost`, in memory that the helper process shares with its pool."""

    def __init__(self, memory: SharedMemory, main_process: int) -> None:
        self.memory = memory
        self.main_process = main_process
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
            process = self.executions.pop(key, None)
            is_stopped = report.get("has_timed_out") or report.get("error", {}).get("type") in INTERRUPTED
            if process and report["kind"] == "failed" and is_stopped:
                kill_programs(attempt, process)

    def process_of(self, reference: Mapping[str, Any], message_id: str) -> int | None:
        return self.executions.get((attempt_of(reference), message_id))

    def dead_processes(self) -> Iterator[tuple[Attempt, str, int]]:
        """Yield the attempt, message id and process of each execution whose process no longer exists."""
        for (attempt, message_id), process in self.executions.copy().items():
            try:
                os.kill(process, 0)
            except OSError:
                yield attempt, message_id, process

    def send(self, verdicts: Mapping[Attempt, str]) -> None:
        """Signal the processes of these attempts. One may have started another run, so each checks with `has`."""
        attempts = {process: attempt for (attempt, _), process in self.executions.copy().items() if attempt in verdicts}
        if attempts:
            lines = b"".join(_line(attempt, verdicts[attempt]) for attempt in attempts.values())
            self.memory[:] = lines[: len(self.memory)].ljust(len(self.memory))
        for process in attempts.keys() - {self.main_process}:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, SIGNAL)

    def has(self, attempt: Attempt, verdict: str) -> bool:
        return self.memory.find(_line(attempt, verdict), 0) >= 0


def mark_programs(attempt: Attempt) -> None:
    """Mark the programs that this pool process starts from now on."""
    program_marks.set_own(program_marks.mark_of(os.getpid(), UUID(attempt[0]), attempt[1]))


def unmark_programs() -> None:
    program_marks.set_own(program_marks.UNLIMITED)


def kill_programs(attempt: Attempt, process: int) -> None:
    """Kill the programs that a pool process has started for an attempt."""
    with contextlib.suppress(OSError):  # no descriptor is left for the search
        program_marks.kill([program_marks.mark_of(process, UUID(attempt[0]), attempt[1])], process)


def _line(attempt: Attempt, verdict: str) -> bytes:
    return f"{attempt[0]} {attempt[1]} {verdict}\n".encode()
