"""The resource that a run on an event loop occupies, and how many runs each resource permits."""

import math
import time
from collections.abc import Collection

from app import machine, settings
from app.broker.celery_app import celery_app
from app.messages import COMMAND, HOST_PREFIX
from app.monitoring import bottlenecks
from app.monitoring.bottlenecks import Capacity
from app.outgoing import http_client
from workers.attempt import task_class
from workers.event_loop import wire
from workers.pool import sizing

NEW_THREAD_MEMORY = 1024**2
"""Bytes that a new thread is assumed to take until its own use can be seen."""

START_TIME = 1.0
"""Seconds after which the memory of a program or thread counts as seen."""

NEW_PROGRAM_PROCESSES = 4
"""Processes that a new command is assumed to start until they can be seen."""

DESCRIPTORS = {wire.Kind.ASYNC: 2, wire.Kind.THREADS: 2, wire.Kind.COMMANDS: 8}
"""Descriptors that a run is assumed to take."""

PROBE_INTERVAL = 5.0
"""Seconds after which a resource that has met a shortage may have one more run than it had then."""

SHORTAGE_TIME = 60.0
"""Seconds after which a shortage is forgotten."""

_shortages: dict[str, tuple[float, int]] = {}
"""When each resource last met a shortage, and how many runs it had."""


def kind(target: str) -> wire.Kind:
    """Return the kind of process for the runs of a target."""
    if target == COMMAND or task_class.runs_program(celery_app.tasks.get(target)):
        return wire.Kind.COMMANDS
    return wire.Kind.THREADS if _is_threaded(target) else wire.Kind.ASYNC


def places(process_kind: wire.Kind) -> int:
    """Return the number of runs that this process may execute at once."""
    affordable = machine.usable_descriptors() // DESCRIPTORS[process_kind]
    return max(1, min(settings.load().PUNCTUAL_ASYNC_RUNS, affordable))


def note_shortage(resource: str, running: int) -> None:
    """Note that the system refused a process or thread. Not every limit can be read in advance."""
    _shortages[resource] = time.monotonic(), running


def answer_time(resource: str) -> float | None:
    """Return the seconds for which a host keeps the calls of the running loop waiting, or None if that is unknown."""
    if not resource.startswith(HOST_PREFIX):
        return None
    return http_client.answer_time(resource.removeprefix(HOST_PREFIX))


def room(resource: str, starts: Collection[float], max_commands: int | None) -> int:
    """Return how many more runs of a resource may start, beside those that started at these times."""
    config = settings.load()
    if resource.startswith(HOST_PREFIX):
        return config.PUNCTUAL_ASYNC_RUNS_PER_HOST - len(starts)
    if resource == COMMAND:
        most = max_commands or config.PUNCTUAL_ASYNC_RUNS
        return min(most - len(starts), _affordable(resource, starts, sizing.NEW_PROCESS_MEMORY, NEW_PROGRAM_PROCESSES))
    if _is_threaded(resource):
        return _affordable(resource, starts, NEW_THREAD_MEMORY, 1)
    return config.PUNCTUAL_ASYNC_RUNS


def bottleneck(resource: str, *, has_maximum: bool) -> tuple[Capacity, str]:
    """Return why the runs of a resource wait."""
    if resource.startswith(HOST_PREFIX):
        return Capacity.LOOPS, bottlenecks.HOST
    # with little memory, `_affordable` also spreads the starts over time
    size = sizing.MIN_PROGRAM_MEMORY if resource == COMMAND else NEW_THREAD_MEMORY
    is_short = machine.spare_memory() < size * settings.load().PUNCTUAL_ASYNC_RUNS
    reason = bottlenecks.MEMORY if is_short else bottlenecks.PLACES
    if machine.spare_processes() < NEW_PROGRAM_PROCESSES * settings.load().PUNCTUAL_ASYNC_RUNS and not is_short:
        reason = bottlenecks.PROCESSES
    if resource == COMMAND:
        return Capacity.COMMANDS, bottlenecks.MAXIMUM if has_maximum else reason
    return Capacity.LOOPS, reason if _is_threaded(resource) else bottlenecks.PLACES


def only_waits(target: str) -> bool:
    return task_class.only_waits(celery_app.tasks.get(target))


def _is_threaded(resource: str) -> bool:
    return resource in celery_app.tasks and task_class.needs_thread(celery_app.tasks[resource])


def _affordable(resource: str, starts: Collection[float], memory: int, processes: int) -> int:
    """Return how many more runs fit into the machine. One always runs, so that the work is late but gets done."""
    now = time.monotonic()
    unseen = sum(start > now - START_TIME for start in starts)
    count = min(machine.spare_memory() // memory, machine.spare_processes() // processes) - unseen
    short_at, running = _shortages.get(resource, (-math.inf, 0))
    if now - short_at < SHORTAGE_TIME:
        count = min(count, running + int((now - short_at) / PROBE_INTERVAL) - len(starts))
    return max(count, 0 if starts else 1)
