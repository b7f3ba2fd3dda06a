"""Names the stored tasks that cannot run with a server's code and settings. `app.obstacles` has the rules.

Import this module only after `forks.load_code`, because its imports read the settings.
"""

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app import errors, machine, models
from app.enums import NodeKind, TaskState
from app.messages import DEFAULT_QUEUE
from app.models import Node, Task
from app.monitoring import nodes, obstacle, offers
from app.monitoring.obstacle import Obstacle
from app.monitoring.offers import Offer
from app.obstacles import preview, rules, task_groups
from app.queries import obstacles
from app.queries.obstacles import Cause, Example
from app.settings import Settings
from deploy.server import supervisor
from deploy.server.folder.configuration import Configuration
from deploy.server.running.reloading import call_check
from deploy.server.stores import database
from punctual.execution import output
from punctual.text import wording

MAX_CAUSES = 20

BREAKS = "would break"


class Comparison(NamedTuple):
    """A line for each cause that would keep tasks from running after a reload."""

    new: list[str]
    remaining: list[str]


def check_present(settings: Settings, ignored_workers: Collection[str]) -> list[str]:
    """Return a line for each cause that keeps tasks from running on the live workers. May raise Unavailable."""
    causes = []
    for url in settings.database_urls:
        with database.reading(url) as session:
            present = [offer for name, offer in offers.of_workers(session).items() if name not in ignored_workers]
            setup = preview.Setup(present, settings.PUNCTUAL_CHANNEL_NAME)
            causes += preview.compare(session, setup, setup).remaining
    return _describe(causes, "cannot run")


def check_offer(settings: Settings, offer: Mapping[str, Any]) -> list[str]:
    """Like `check_present`, for the queues of a joined machine whose worker will have this offer."""
    with database.reading(settings.DATABASE_URL) as session:
        setup = _setup([*offers.of_workers(session).values(), Offer.from_json(offer)], None)
        return _describe(preview.compare(session, setup, setup).remaining, "cannot run")


def compare(
    settings: Settings,
    offer: Mapping[str, Any],
    replaced_pids: Collection[int | None],
    channels: Collection[str] | None = None,
) -> Comparison:
    """Judge the tasks as if a worker with this offer had replaced some of this machine. May raise Unavailable.

    `settings` are the present ones, and `channels` are the channels after the reload.
    """
    new, remaining = [], []
    for url in settings.database_urls:
        with database.reading(url) as session:
            present = offers.of_workers(session)
            coming = _replace(session, present, Offer.from_json(offer), replaced_pids)
            before = preview.Setup(list(present.values()), settings.PUNCTUAL_CHANNEL_NAME)
            found = preview.compare(session, before, _setup(coming, channels))
            new += _lose_workers(session, _queues(present.values()) - _queues(coming))
        new += found.new
        remaining += found.remaining
    return Comparison(_describe(new, BREAKS), _describe(remaining, "still cannot run"))


def check_calls(present: Settings, config: Configuration, pids: Collection[int | None]) -> list[str]:
    """Return a line for each function that this machine could not call with the new settings. May raise Unavailable."""
    calls = call_check.Calls(config)
    for url in present.database_urls:
        with database.reading(url) as session:
            own = {queue for node in _own_workers(session, pids) for queue in node.details["queues"]}
            calls.read(session, config.queues or own or [DEFAULT_QUEUE])
    return _describe(calls.check(), BREAKS)


def _own_workers(session: Session, pids: Collection[int | None]) -> list[Node]:
    workers = session.scalars(select(Node).where(Node.kind == NodeKind.WORKER))
    return [node for node in workers if nodes.host(node.name) == machine.name() and node.details.get("pid") in pids]


def _setup(present: list[Offer], channels: Collection[str] | None) -> preview.Setup:
    """Return the workers and channels to judge. A joined machine judges only its queues, and knows no channels."""
    if not machine.joined_name():
        return preview.Setup(present, channels)
    own = _queues(offer for offer in present if offer.machine == machine.joined_name())
    return preview.Setup([replace(offer, queues=sorted(own & _queues([offer]))) for offer in present], None)


def _queues(workers: Iterable[Offer]) -> set[str]:
    return {queue for offer in workers for queue in offer.queues or ()}


def _lose_workers(session: Session, queues: Collection[str]) -> list[Cause]:
    """Return the active tasks of the queues that will have no worker."""
    causes = []
    for queue in sorted(queues):
        is_affected = (models.is_in_use(Task), ~models.is_system(Task), Task.state == TaskState.ACTIVE)
        query = select(Task.id, Task.name, func.count().over()).where(*is_affected, Task.queue == queue)
        if rows := session.execute(query.order_by(Task.name).limit(obstacles.MAX_EXAMPLES)).all():
            examples = [Example(task_id, name) for task_id, name, _ in rows]
            causes.append(Cause(obstacle=obstacle.no_worker(queue), count=rows[0][2], examples=examples))
    return causes


def warn(check: Callable[[], list[str]]) -> None:
    """Print the lines of a check as warnings."""
    try:
        warnings = check()
    except Exception as exc:  # noqa: BLE001 - no stored task may keep a server or a worker from starting
        warnings = [describe_failure(exc)]
    for warning in warnings:
        supervisor.print_event("warning:", warning)


def describe_failure(exc: Exception) -> str:
    """Return a warning without the text of an unexpected error, because that may contain an argument."""
    cause = exc if isinstance(exc, errors.Unavailable) else f"unexpected {type(exc).__name__}"
    return f"the stored tasks were not checked: {cause}"


def _replace(session: Session, present: Mapping[str, Offer], new: Offer, pids: Collection[int | None]) -> list[Offer]:
    """Return the offers after a reload. Workers of other machines stay."""
    others = dict(present)
    queues: set[str] = set()
    for node in _own_workers(session, pids):
        if node.name in present:
            old = others.pop(node.name)
            queues.update(new.queues or old.queues or ())
            queues.update(_queues_of_targets(session, set(old.external_targets) - set(new.external_targets)))
    return [replace(new, queues=sorted(queues or [DEFAULT_QUEUE])), *others.values()]


def _queues_of_targets(session: Session, patterns: Collection[str]) -> set[str]:
    """Return the queues whose tasks must be judged too, because these patterns no longer leave them to an app."""
    queues = set()
    if patterns:
        for queue, _, target in task_groups.find(session):
            if any(fnmatchcase(target, pattern) for pattern in patterns):
                queues.add(queue)
    return queues


def _consequence(finding: Obstacle, of_obstacle: str) -> str:
    if finding.kind == rules.UNKNOWN_CHANNEL:
        return "would lose notifications" if of_obstacle == BREAKS else "cannot send all notifications"
    return "may fail" if isinstance(finding, rules.Risk) else of_obstacle


def _describe(causes: Iterable[Cause], consequence: str) -> list[str]:
    merged: dict[Obstacle, Cause] = {}
    for cause in causes:
        obstacles.merge(merged, cause)
    lines = []
    for cause in sorted(merged.values(), key=lambda each: (-each.count, each.obstacle.message))[:MAX_CAUSES]:
        tasks = wording.count(cause.count, "task")
        names = ", ".join(json.dumps(example.name, ensure_ascii=False) for example in cause.examples)
        if rest := cause.count - len(cause.examples):
            names += f" and {rest:,} more"
        line = f"{tasks} {_consequence(cause.obstacle, consequence)}: {names}. {cause.obstacle.text}"
        lines.append(output.clean(" ".join(line.splitlines())))  # the name of an argument must not control the terminal
    if len(merged) > MAX_CAUSES:
        lines.append(f"further tasks {consequence}. These are the first {MAX_CAUSES} of {len(merged):,} causes.")
    return lines
