"""Measures the CPU time, statements and pages of an operation. It needs Linux."""

import resource
import textwrap
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

import psutil

from bench.interfaces.installation import BENCH_ROLE, WEB_ROLE, Installation
from bench.interfaces.rows import Cost

Action = Callable[[], object]

STATEMENT_WIDTH = 200
PROBLEM_WIDTH = 300

_BACKENDS = "SELECT pid FROM pg_stat_activity WHERE usename LIKE %s AND usename <> %s"
_STATEMENTS = """
    SELECT calls, shared_blks_hit + shared_blks_read, query FROM pg_stat_statements
    WHERE pg_get_userbyid(userid) LIKE %s AND pg_get_userbyid(userid) <> %s
    ORDER BY total_exec_time DESC
"""


def measure(server: Installation, action: Action, *, is_whole_server: bool = False, times: int = 1) -> Cost:
    """Return the mean cost of an action. The server's processes that end meanwhile are missing."""
    roles = ["%" if is_whole_server else WEB_ROLE, BENCH_ROLE]

    def python_seconds() -> dict[int, float]:
        return _seconds(_python_processes(server, is_whole_server=is_whole_server))

    def postgresql_seconds() -> dict[int, float]:
        return _seconds(pid for [pid] in server.statistics.execute(_BACKENDS, roles))

    python_before, postgresql_before = python_seconds(), postgresql_seconds()
    server.statistics.execute("SELECT pg_stat_statements_reset()")
    cost = measure_client(action, times)
    statements = server.statistics.execute(_STATEMENTS, roles).fetchall()
    if statements:
        calls, pages, query = statements[0]
        cost = replace(cost, heaviest=f"{calls:,} calls, {pages:,} pg: {_shorten(query, STATEMENT_WIDTH)}")
    return replace(
        cost,
        web=_increase(python_before, python_seconds()) / times,
        postgresql=_increase(postgresql_before, postgresql_seconds()) / times,
        statements=sum(calls for calls, _, _ in statements) // times,
        pages=sum(pages for _, pages, _ in statements) // times,
    )


def measure_client(action: Action, times: int = 1) -> Cost:
    """Return the mean cost of an action for this process and its commands."""
    problem = ""
    started, before = time.monotonic(), _own_seconds()
    try:
        for _ in range(times):
            action()
    except Exception as exc:  # noqa: BLE001 - each interface has its own errors, and the row reports them
        problem = _shorten(f"{type(exc).__name__}: {exc}", PROBLEM_WIDTH)
    return Cost(client=(_own_seconds() - before) / times, elapsed=(time.monotonic() - started) / times, problem=problem)


def since_start(server: Installation) -> float:
    """Return the CPU seconds of all processes of the server, including those that have ended."""
    seconds = 0.0
    for process in _family(server.supervisor):
        with suppress(psutil.Error):
            seconds += sum(process.cpu_times()[:4])
    return seconds


def _python_processes(server: Installation, *, is_whole_server: bool) -> list[int]:
    pids = [process.pid for process in _family(server.web)]
    if is_whole_server:
        for process in _family(server.supervisor):
            with suppress(psutil.Error):
                if process.name() != "postgres":
                    pids.append(process.pid)
    return pids


def _family(process: psutil.Process) -> list[psutil.Process]:
    return [process, *process.children(recursive=True)]


def _seconds(pids: Iterable[int]) -> dict[int, float]:
    """Read the CPU clock of each process, because psutil's values have steps of 10 ms."""
    seconds = {}
    for pid in pids:
        clock_id = ~pid << 3 | 2  # as in `clock_getcpuclockid`, which Python lacks
        with suppress(OSError):
            seconds[pid] = time.clock_gettime(clock_id)
    return seconds


def _increase(before: Mapping[int, float], after: Mapping[int, float]) -> float:
    return sum(seconds - before.get(pid, 0.0) for pid, seconds in after.items())


def _own_seconds() -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def _shorten(text: str, width: int) -> str:
    return textwrap.shorten(text[: 10 * width], width, placeholder=" …")
