"""Finds out how far new processes have started, and what old workers still do."""

from collections.abc import Collection
from contextlib import suppress
from typing import Any, NamedTuple

import psutil
from pydantic import SecretStr

from app import machine, messages
from app.monitoring import nodes
from app.settings import Settings
from deploy.server.stores import database
from deploy.server.supervisor import SupervisedProcess

WEB_PROCESS_TITLE = "gunicorn: worker"
"""Replaces the arguments of gunicorn's forks if the library setproctitle is installed."""

NODES = "SELECT name, details FROM nodes WHERE seen_at > now() - %s AND split_part(name, '@', 2) = %s"
_READY_WORKERS = """
    SELECT nodes.name FROM nodes LEFT JOIN machines ON machines.name = split_part(nodes.name, '@', 2)
    WHERE kind = 'worker' AND details ->> 'is_starting' = 'false' AND coalesce(machines.name, '') = %s
"""
_RUNNING = "SELECT task_name FROM runs WHERE state = 'running' AND worker = ANY(%s) AND NOT starts_with(target, %s)"


class Node(NamedTuple):
    name: str
    details: dict[str, Any]


def has_web_started(web: SupervisedProcess) -> bool:
    """Return whether gunicorn has created the app and forked. A request could be answered by the old process."""
    with suppress(psutil.Error):
        parent = psutil.Process(web.pid)
        for child in parent.children():  # libraries may start other programs meanwhile
            with suppress(psutil.Error):  # this child has ended
                if child.cmdline() == parent.cmdline() or " ".join(child.cmdline()).startswith(WEB_PROCESS_TITLE):
                    return True
    return False


def has_database(settings: Settings) -> bool:
    return database.query(settings.DATABASE_URL, "SELECT 1") is not None


def has_live_worker(database_url: SecretStr, joined_machine: str) -> bool:
    return bool(database.query(database_url, NODES, nodes.MAX_SILENCE, joined_machine))


def find_nodes(processes: Collection[SupervisedProcess], settings: Settings) -> dict[SupervisedProcess, Node]:
    """Return the beats and workers among these processes that have announced themselves."""
    by_pid = {}
    for url in settings.database_urls:
        for name, details in database.query(url, NODES, nodes.MAX_SILENCE, machine.name()) or ():
            by_pid[details.get("pid")] = Node(name, details)
    return {process: by_pid[process.pid] for process in processes if process.pid in by_pid}


def ready_workers(database_urls: Collection[SecretStr]) -> set[str]:
    """Return the workers that have announced their targets, except those of other joined machines.

    Killed ones stay for a while. The host name cannot identify a server's worker, because a Procfile may change it.
    """
    names: set[str] = set()
    for url in database_urls:
        names.update(name for (name,) in database.query(url, _READY_WORKERS, machine.joined_name()) or ())
    return names


def have_drained(workers: Collection[SupervisedProcess], settings: Settings) -> bool:
    """Return whether these workers will start no further run."""
    found = find_nodes(workers, settings)
    return all(not each.is_running or (each in found and found[each].details["draining"]) for each in workers)


def running_tasks(workers: Collection[SupervisedProcess], settings: Settings) -> list[str]:
    """Return the task of each run that these workers execute."""
    names = [node.name for node in find_nodes(workers, settings).values()]
    tasks = []
    for url in settings.database_urls:
        tasks += [task for (task,) in database.query(url, _RUNNING, names, messages.SYSTEM_PREFIX) or ()]
    return sorted(tasks)
