"""Announces a worker and its targets in PostgreSQL, for the API and the beats."""

import contextlib
import inspect
import math
import platform
import time
from collections.abc import Iterable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any

import celery
from sqlalchemy import ARRAY, Text, all_, any_, literal
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, errors, machine, messages, projects, secrets, settings
from app.broker.celery_app import celery_app
from app.dispatch import places
from app.enums import NodeKind
from app.messages import DEFAULT_QUEUE
from app.models import Target
from app.monitoring import bottlenecks, nodes, offers
from app.monitoring.bottlenecks import Capacity
from app.obstacles import files
from punctual.execution import project_targets, signatures
from workers.attempt import outcomes, shortages, task_class
from workers.event_loop.parent.pool import loops
from workers.node import readiness
from workers.node.drain import drain
from workers.pool import requests, sizing

TARGETS_INTERVAL = 15
"""Seconds between two announcements of this worker's targets; see nodes.TARGET_TTL."""

broken_modules: dict[str, str] = {}
"""The problem of each task module that this worker runs without."""

TARGET_COLUMNS = (
    "queue",
    "signature",
    "parameters",
    "documentation",
    "is_async",
    "is_supervised",
    "is_batchable",
    "own_time_limit",
    "last_seen_at",
)


def announce_worker(consumer: Any, started: float) -> None:
    """Update this worker's row in `nodes`. `started` is its start on the monotonic clock."""
    uptime, details = timedelta(seconds=time.monotonic() - started), _details(consumer)
    nodes.announce(None, NodeKind.WORKER, consumer.hostname, uptime, details)


def leave(worker: str) -> None:
    """Delete the row of a worker that stops. Without PostgreSQL, it expires."""
    with contextlib.suppress(errors.Unavailable), db.lookups() as session:
        nodes.remove(session, worker)


def queues() -> list[str]:
    """Return the queues that this worker consumes, as tasks name them."""
    return sorted(celery_app.amqp.queues.consume_from)


class Targets:
    """The regular announcement of this worker's targets."""

    def __init__(self) -> None:
        self.are_announced = False
        self.offer: str | None = None
        """The digest of the announced offer."""

    def announce(self, worker: str) -> None:
        if drain.has_begun:
            return
        # During a deploy, the description from the new code must not be overwritten by that from the old code.
        describes = not self.are_announced or _is_youngest(worker)
        self.offer = announce_targets(tuple(celery_app.tasks.values()), describes=describes)
        self.are_announced = True


own_targets = Targets()


def _is_youngest(worker: str) -> bool:
    with db.lookups() as session:
        names = [node.name for node in nodes.accepting_workers(session, db.now(session))]
    return worker not in names[:-1]


def announce_targets(targets: Iterable[Any], *, describes: bool = True) -> str:
    """Announce this worker's targets and its offer. Return the digest of the offer."""
    rows = _target_rows(targets)
    offer = _offer(rows, broken_modules).to_json()
    with db.lookups() as session:
        store_targets(session, rows, describes=describes)
        digest = offers.store(session, offer)
        db.skip_flush(session)
    return digest


def describe_offer(targets: Iterable[Any], module_problems: Mapping[str, str]) -> offers.Offer:
    """Return the offer of a worker with these Celery tasks and the settings of this process."""
    return _offer(_target_rows(targets), module_problems)


def _offer(rows: Iterable[Mapping[str, Any]], module_problems: Mapping[str, str]) -> offers.Offer:
    config = settings.load()
    return offers.Offer(
        targets=outcomes.clean_value(offers.describe_targets(rows)),
        broken_modules=dict(module_problems),
        secrets=secrets.receivers(),
        secrets_with_values=sorted(config.PUNCTUAL_SECRET_NAME),
        allows_private=config.PUNCTUAL_HTTP_ALLOW_PRIVATE,
        external_targets=[pattern for pattern, _ in config.PUNCTUAL_EXTERNAL_TARGETS],
        files=files.describe(),
        machine=machine.joined_name(),
    )


def _target_rows(targets: Iterable[Any]) -> list[dict[str, Any]]:
    """Describe the targets for clients, which are neither Celery's own tasks nor Punctual's internal ones."""
    rows = {pattern: _pattern_row(pattern) for pattern in projects.patterns()}
    for task in targets:
        if not task.name.startswith(("celery.", messages.SYSTEM_PREFIX)):
            rows[task.name] = _target_row(task)
    return list(rows.values())


def _pattern_row(pattern: str) -> dict[str, Any]:
    """Describe a pattern of a project. Only a run finds out the parameters."""
    project, _, function = pattern.partition("/")
    kind = "A management command" if project_targets.command_of(function) else "A function"
    if function.endswith("*"):
        kind = "Replace * with the name of a function"
    return {
        "name": pattern,
        "queue": DEFAULT_QUEUE,
        "signature": "(...)",
        "parameters": None,
        "is_async": False,
        "is_supervised": True,
        "is_batchable": True,
        "own_time_limit": None,
        "documentation": f"{kind} of the project {project}.",
    }


def store_targets(session: Session, rows: Iterable[dict[str, Any]], *, describes: bool = True) -> None:
    """Store the targets that a worker offers now. Without `describes`, known targets keep their description."""
    timestamp = {"last_seen_at": db.now(session)}
    # in the same order in every worker, because two that announce at the same time could deadlock otherwise
    ordered_rows = [outcomes.clean_value(row) | timestamp for row in sorted(rows, key=lambda row: row["name"])]
    statement = insert(Target)
    new_values = {name: statement.excluded[name] for name in (TARGET_COLUMNS if describes else timestamp)}
    external = literal(list(settings.load().external_queues), ARRAY(Text))
    is_of_app = (Target.name == messages.UPSTREAM_WAIT) & (Target.queue == any_(external))
    keeps_row = is_of_app & (statement.excluded.queue != all_(external))  # the built-in target yields its name
    upsert = statement.on_conflict_do_update(index_elements=["name"], set_=new_values, where=~keeps_row)
    if ordered_rows:
        session.execute(upsert, ordered_rows)


def _target_row(task: Any) -> dict[str, Any]:
    signature, parameters = signatures.describe_task(task)
    if parameters and task_class.only_waits(task):
        parameters[0][messages.NAMES_TASKS] = True
    queue = getattr(task, "queue", None) or DEFAULT_QUEUE
    return {
        "name": task.name,
        "queue": getattr(queue, "name", queue),  # Celery also accepts an object
        "signature": signature,
        "parameters": parameters,
        "is_async": task_class.is_async(task),
        "is_supervised": task_class.is_supervised(task),
        "is_batchable": getattr(task, "batchable", True),
        "own_time_limit": own_time_limit(signatures.time_limit(task)),
        "documentation": (inspect.getdoc(task.run) or "").partition("\n\n")[0],
    }


def own_time_limit(declared: object) -> int | None:
    """Return the timeout for a time limit. It may come from another app, so anything but seconds gives None."""
    if isinstance(declared, int | float) and declared > 0:
        return math.ceil(min(declared, messages.MAX_TIMEOUT.total_seconds()))
    return None


def _details(consumer: Any) -> dict[str, Any]:
    """Return the details that `GET /cluster` shows, and that dispatching and the forecast use."""
    try:
        processes = int(consumer.pool.num_processes)
    except AttributeError:  # the pool is stopping or has stopped
        processes = 0
    if loops.max_commands and len(requests.in_processes()) >= loops.max_commands:
        shortages.note(Capacity.POOL, bottlenecks.MAXIMUM)
    autoscaler = getattr(consumer.controller, "autoscaler", None)
    return {
        **({"broken_modules": broken_modules} if broken_modules else {}),
        **({"host": machine.joined_host()} if machine.joined_name() else {}),
        "is_starting": not own_targets.are_announced,
        "offer": own_targets.offer,
        "draining": drain.starts_no_runs,
        "queues": queues(),
        "directory": _directory(),
        "processes": processes,
        "event_loops": loops.size,
        **_capacities(max(processes, autoscaler.capacity) if autoscaler else processes),
        **_growth(autoscaler, processes),
        "lacks_broker": consumer.lacks_broker(),
        "is_stalled": readiness.is_stalled(),
        "shortages": shortages.recent(),
        "running": len(requests.in_processes()),
        "async_runs": loops.count,
        "versions": {"python": platform.python_version(), "celery": celery.__version__},
    }


def _directory() -> str | None:
    """Return the directory in which commands start, or None if a deploy has deleted it."""
    try:
        return str(outcomes.clean_value(str(Path.cwd())))
    except OSError:
        return None


def _capacities(processes: int) -> dict[str, Any]:
    """Return the number of each kind of places, and the bottleneck that sets it."""
    per_loop = places.ordinary(settings.load().PUNCTUAL_ASYNC_RUNS)
    affordable = max(1, loops.running_commands + machine.spare_memory() // sizing.MIN_PROGRAM_MEMORY)
    options = [(per_loop, bottlenecks.PLACES), (affordable, bottlenecks.MEMORY)]
    pool_bound = bottlenecks.POOL if processes >= places.ordinary(sizing.MAX_PROCESSES) else bottlenecks.MEMORY
    if loops.max_commands:
        pool_bound = bottlenecks.MAXIMUM
        options.append((loops.max_commands, bottlenecks.MAXIMUM))
    commands, commands_bound = min(options)
    return {
        Capacity.POOL: processes,
        Capacity.COMMANDS: commands if loops.size else 0,
        Capacity.LOOPS: per_loop * loops.size,
        "host_places": min(per_loop, settings.load().PUNCTUAL_ASYNC_RUNS_PER_HOST) * loops.size,
        "bounds": {Capacity.POOL: pool_bound, Capacity.COMMANDS: commands_bound, Capacity.LOOPS: bottlenecks.PLACES},
    }


def _growth(autoscaler: Any, processes: int) -> dict[str, float]:
    """Return how many short and long runs may compute at once, and how quickly the pool grows for the others."""
    cores = machine.processors()
    least = autoscaler.policy.min_processes if autoscaler else processes
    return {
        "cores": cores,
        "short_load": max(least, places.permitted_load(cores, 1)),
        "max_load": autoscaler.max_load if autoscaler else max(processes, cores),
        "least": least,
        "growth": sizing.USUAL_GROWTH if autoscaler else 0,
        "cooldown": settings.load().PUNCTUAL_AUTOSCALE_COOLDOWN,
    }
