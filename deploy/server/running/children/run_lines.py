"""Shows each ended run on the terminal of a server, and summarises bursts."""

import math
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from app import messages, redaction
from app.enums import RunState
from app.runs import terminal_pipe
from app.settings import Settings
from deploy.server.folder import data_folder
from deploy.server.stores import database
from punctual.cli import times
from punctual.cli.terminal import cells

INTERVAL = 1.0
"""Seconds between two queries for the ended runs."""

MAX_LINES = 10
"""More runs within INTERVAL are a burst."""

MAX_BURST_FAILURES = 3
"""The failures of a burst that get their own lines."""

STATE_WIDTH = len(RunState.SUCCEEDED)

_ENDED = """
    SELECT finished_at, state, task_name, finished_at - started_at, attempt, error ->> 'type', error ->> 'message'
    FROM runs WHERE id = ANY(%s) AND finished_at IS NOT NULL AND NOT starts_with(target, %s)
"""


class EndedRun(NamedTuple):
    finished_at: datetime
    state: str
    task_name: str
    duration: timedelta | None
    attempt: int
    error_type: str | None
    error_message: str | None


class RunLines:
    """Collects the IDs from this machine's processes. Only the main thread uses it, because that thread forks."""

    def __init__(self) -> None:
        self.pipes: list[int] = []
        """The pipe to wait for. There is none without a terminal."""
        self.ids: list[UUID] = []
        self.print_at = -math.inf

    def seconds_until_due(self) -> float:
        if not self.ids:
            return math.inf
        return max(0.0, self.print_at - time.monotonic())

    def step(self, settings: Settings) -> None:
        had_ids = bool(self.ids)
        self._read()
        if self.ids and not had_ids:  # the first run of a burst waits briefly for the others
            self.print_at = max(self.print_at, time.monotonic() + INTERVAL / 4)
        if self.seconds_until_due() == 0:
            self.print_all(settings)

    def print_all(self, settings: Settings) -> None:
        """Print the runs that have ended so far. Those of an unavailable database are dropped."""
        self._read()
        ids, self.ids = self.ids, []
        if not ids:
            return
        rows: list[Any] = []
        for url in settings.database_urls:
            rows += database.query(url, _ENDED, ids, messages.SYSTEM_PREFIX) or ()
        runs = sorted(map(EndedRun._make, rows), key=lambda run: run.finished_at)
        with suppress(OSError, UnicodeError):  # the terminal may be gone, or may not be able to show a name
            for line in describe(runs):
                print(line, flush=True)
        self.print_at = time.monotonic() + INTERVAL

    def _read(self) -> None:
        for pipe in self.pipes:
            self.ids += terminal_pipe.read(pipe)


def variables(data: Path) -> dict[str, str]:
    """Return the variables with which a process reports its ended runs."""
    return {terminal_pipe.VARIABLE: str(data / data_folder.TERMINAL_PIPE)} if sys.stdout.isatty() else {}


@contextmanager
def listen(data: Path) -> Iterator[RunLines]:
    """Open the pipe if the output is a terminal. The caller must hold the lock on the folder."""
    lines, path = RunLines(), data / data_folder.TERMINAL_PIPE
    with ExitStack() as stack:
        with suppress(OSError):  # some shared folders of virtual machines have no named pipes
            path.unlink(missing_ok=True)  # of a server that was killed
            if sys.stdout.isatty():
                os.mkfifo(path, 0o600)
                stack.callback(path.unlink, missing_ok=True)
                # also for writing, or else it would be readable forever after its first writer
                lines.pipes.append(os.open(path, os.O_RDWR | os.O_NONBLOCK))
                stack.callback(os.close, lines.pipes[0])
        yield lines


def describe(runs: Sequence[EndedRun]) -> list[str]:
    if len(runs) <= MAX_LINES:
        return [_line(run) for run in runs]
    failed = [run for run in runs if run.state == RunState.FAILED]
    lines = [_line(run) for run in failed[:MAX_BURST_FAILURES]]
    counts = Counter(run.state for run in runs)
    states = ", ".join(f"{count:,} {state}" for state, count in counts.most_common())
    return [*lines, f"{_time(runs[-1])}  {len(runs):,} runs ended: {states}"]


def _line(run: EndedRun) -> str:
    status = str(cells.status(run.state)) + " " * (STATE_WIDTH - len(run.state))
    parts = [_time(run), status, cells.Cell(run.task_name).text]
    if run.duration is not None:
        parts.append(times.duration(max(0.0, run.duration.total_seconds())))
    if run.attempt > 1:
        parts.append(f"{run.attempt} attempts")
    if run.state == RunState.FAILED and run.error_type:
        parts.append(cells.Cell(f"{run.error_type}: {redaction.brief(run.error_message or '')}").text)
    return "  ".join(parts)


def _time(run: EndedRun) -> str:
    return cells.styled(f"{run.finished_at.astimezone():%H:%M:%S}", "dim")
