"""Stops the processes of a server, and gives its runs their grace period."""

import json
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from types import FrameType

from app.process import deadline
from app.settings import Settings
from deploy.server import supervisor
from deploy.server.folder.address import ServerAddress
from deploy.server.supervisor import SupervisedProcess

KILL_AFTER = deadline.FORCE_AFTER + 1.0
"""Seconds from the end of the grace period until processes that have not ended by themselves are killed."""

REPETITION_NOTE = (
    "an interrupted run starts again from its beginning at the next start. To forbid that, give its task"
    ' retry={"max_lost": 0, "max_attempts": 1}. `punctual reload` applies code and settings without interrupting runs.'
)

MAX_NAMES = 5
MAX_RUNS = 200


def stop(
    processes: Collection[SupervisedProcess],
    find_running_tasks: Callable[[], list[str]],
    settings: Settings,
    *,
    is_service: bool,
) -> None:
    """Return when all processes have ended. A further Ctrl-C ends the grace period at once."""
    interrupts: list[int] = []

    def note(number: int, _frame: FrameType | None) -> None:
        interrupts.append(number)  # the handler takes no lock, because it may run while this thread holds one

    signal.signal(signal.SIGINT, note)
    grace_end = time.monotonic() + settings.PUNCTUAL_SHUTDOWN_GRACE
    workers = [each for each in processes if each.program.name.startswith("worker")]
    for process in processes:
        if not process.program.name.startswith("web"):
            process.request_stop()
    if names := find_running_tasks():
        hint = "" if is_service else " Ctrl-C again ends the wait."
        supervisor.print_event(
            "waiting", f"up to {settings.PUNCTUAL_SHUTDOWN_GRACE:g} s for {describe_runs(names)}.{hint}"
        )
        supervisor.print_event("note:", REPETITION_NOTE)
        # web stays meanwhile, because runs and their clients may still call the API
        _wait(workers, grace_end, interrupts)
    for process in processes:
        process.request_stop()
    _wait(processes, grace_end, interrupts)
    if interrupts:
        supervisor.print_event("ending", "the runs now. They start again, unless their tasks forbid it")
        for worker in workers:
            worker.send_signal(signal.SIGQUIT)
    elif names and any(worker.is_running for worker in workers):
        supervisor.print_event(
            "ending", "the runs, because the grace period is over. They start again, unless their tasks forbid it"
        )
    supervisor.stop(processes, time_limit=KILL_AFTER)


def _wait(processes: Collection[SupervisedProcess], end: float, interrupts: Collection[int]) -> None:
    while any(each.is_running for each in processes) and time.monotonic() < end and not interrupts:
        time.sleep(supervisor.POLL_INTERVAL)


def running_tasks(address: ServerAddress, settings: Settings) -> list[str]:
    """Return the task of each run that this machine's worker executes, or none if the API does not answer."""
    with suppress(OSError, ValueError, KeyError):
        _, body = address.get(f"/api/v1/runs?state=running&limit={MAX_RUNS}", timeout=2)
        return [
            run["task_name"] or run["target"]
            for run in json.loads(body)["items"]
            if (run["worker"] or "").endswith(f"@{socket.gethostname()}") and not settings.external_queue(run["target"])
        ]
    return []


def describe_runs(names: Collection[str]) -> str:
    """Return the number of runs, and the names of their tasks."""
    shown = [json.dumps(name, ensure_ascii=False) for name in Counter(names)]  # a name must not control the terminal
    if len(shown) > MAX_NAMES:
        shown[MAX_NAMES:] = ["…"]
    if len(names) == 1:
        return f"1 run: {shown[0]}"
    count = f"{MAX_RUNS} or more" if len(names) == MAX_RUNS else len(names)
    return f"{count} runs: {', '.join(shown)}"
