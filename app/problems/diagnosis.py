"""Decides which problems the system has. The pages, `GET /cluster`, `punctual system` and `doctor` only show them.

A cause hides its consequences: without a beat, no queue is blamed for its silent canary.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, messages, settings, shards
from app.access import actors
from app.broker import connections
from app.db import connection_limits, run_conditions
from app.enums import IncidentSubject, NodeKind, RunState
from app.models import Node, Run
from app.monitoring import broker_outages, clients, clocks, database_outages, nodes, obstacle, snapshots
from app.monitoring.obstacle import Obstacle
from app.problems import incidents, kinds
from app.problems.problem import Part, Problem
from app.queries import obstacles
from app.queries.cluster import Cluster, Queue, count_queues
from app.schedules import policies
from app.tasks.system import canary
from punctual.text import wording

BUCKET_GRACE = timedelta(seconds=15)
"""Time in which a new beat acquires its buckets, also those of a beat that was killed."""

START_GRACE = 2 * canary.INTERVAL
"""Time for which a queue is not judged after a start, because its canary and its waiting runs are from before."""

MAX_CAUSES = 100
"""Obstacles of tasks that are listed. Each task may have one of its own."""

MAX_NAMED_QUEUES = 10

ONLY_IN_INCIDENTS = tuple(map(IncidentSubject, ("machine", "duplicate_machine", "disk", "backup", "source", "contact")))
"""The problems that only beats find. The others are found here without that delay."""


class _Processes:
    """The beats and workers of one shard."""

    def __init__(self, rows: Sequence[Node], now: datetime) -> None:
        self.now = now
        self.rows = rows
        self.beats = self.present(NodeKind.BEAT)
        self.workers = self.present(NodeKind.WORKER)
        self.accepting = [worker for worker in self.workers if not worker.details.get("draining")]
        self.broker_outage = broker_outages.judge(self.beats, self.accepting)

    def present(self, kind: NodeKind) -> list[Node]:
        return [node for node in self.rows if node.kind == kind and nodes.is_present(node, self.now)]

    def have_settled(self, queue: str) -> bool:
        """Return whether a beat and a worker of the queue have had the time to execute its runs."""
        since = self.now - START_GRACE
        workers = [*self.accepting, *self.present(NodeKind.APP)]
        has_worker = any(each.started_at < since and queue in each.details["queues"] for each in workers)
        return has_worker and any(beat.started_at < since for beat in self.beats)

    def lost(self, kind: NodeKind) -> list[str]:
        """Return the names of the silent processes that no deploy explains."""
        last_start = max((node.started_at for node in self.present(kind)), default=None)
        if last_start is None:  # that is an outage
            return []
        names = []
        for node in self.rows:
            if node.kind != kind or nodes.is_present(node, self.now):
                continue
            is_replaced = last_start > max(node.started_at, node.seen_at - nodes.MAX_OVERLAP)
            if not (is_replaced or node.details.get("draining") or node.details.get("is_starting")):
                names.append(node.name)
        return names


def find(session: Session, cluster: Cluster) -> list[Problem]:
    """Return the system's problems and the tasks' obstacles. Outages are first, and warnings last."""
    found = _in_each_shard(session, partial(_examine, cluster=cluster))
    found += incidents.current(session, *ONLY_IN_INCIDENTS, limit=MAX_CAUSES).values()
    if cluster.paused_tasks:
        found.append(auto_paused([task.name for task in cluster.paused_tasks]))
    by_message = {problem.message: problem for problem in found}
    for cause in obstacles.causes(session)[:MAX_CAUSES]:
        problem = by_message.get(cause.obstacle.message) or _of_tasks(cause.obstacle)
        by_message[problem.message] = replace(problem, tasks=cause)
    return sorted(by_message.values(), key=lambda problem: (problem.is_warning, not problem.is_outage))


def auto_paused(names: list[str]) -> Problem:
    others = " and others" if names[1:] else ""
    return replace(kinds.AUTO_PAUSED.of(tasks=names[0] + others), paused_names=tuple(names))


def of_broker(outage: broker_outages.Outage) -> list[Problem]:
    found = []
    if outage.is_unreachable:
        found.append(kinds.BROKER_UNAVAILABLE)
    if outage.has_alarm:
        found.append(kinds.BROKER_ALARM)
    if queues := sorted(outage.queues):
        noun = "queues" if queues[1:] else "queue"
        found.append(kinds.WORKERS_WITHOUT_BROKER.of(queues=f"{noun} {wording.listing(queues, MAX_NAMED_QUEUES)}"))
    return found


def _of_tasks(found: Obstacle) -> Problem:
    """Return the problem for an obstacle that is only known from its tasks, and so stops no others."""
    row = kinds.OF_KIND.get(found.kind)  # another release may have stored it
    return Problem(**vars(found), condition="", fails=row.fails if row else "")


def find_outages(session: Session, now: datetime) -> list[Problem]:
    """Return the problems that stop tasks without being their own obstacles. It counts neither tasks nor runs."""

    def examine(shard: Session) -> list[Problem]:
        return [problem for problem in _of_path(shard, _read_processes(shard, now)) if problem.is_outage]

    return _in_each_shard(session, examine)


def with_broker(found: list[Problem], depths: Mapping[str, int | None]) -> list[Problem]:
    """Add an outage of the broker that no beat has reported yet. Call this outside of a transaction."""
    has_answered = any(depth is not None for depth in depths.values())
    if has_answered or kinds.BROKER_UNAVAILABLE in found:
        return found
    try:
        connections.ping()  # a queue that does not exist has no depth either
    except errors.Unavailable:
        return [kinds.BROKER_UNAVAILABLE, *found]
    return found


def _in_each_shard(session: Session, examine: Callable[[Session], list[Problem]]) -> list[Problem]:
    """Examine each shard by itself, because the processes of a healthy one would hide another."""
    numbers = sorted([shards.current(), *shards.others()])
    by_shard = dict(zip(numbers, shards.ask_each(session, examine), strict=True))
    found = []
    for shard, of_shard in by_shard.items():
        for problem in of_shard:
            if not all(problem in others for others in by_shard.values()):
                found.append(_in_shard(problem, shard))
            elif problem not in found:
                found.append(problem)
    return found


def _in_shard(problem: Problem, shard: int) -> Problem:
    remedy = problem.remedy
    if problem.kind in {kinds.NO_BEAT.kind, kinds.WORKERS_DOWN.kind, kinds.NO_WORKER.kind}:
        remedy += f" The process needs PUNCTUAL_SHARD={shard}."
    return replace(problem, shard=shard, message=f"Shard {shard}: {problem.message}", remedy=remedy)


def _read_processes(session: Session, now: datetime) -> _Processes:
    return _Processes(session.scalars(select(Node).order_by(Node.name)).all(), now)


def _examine(session: Session, cluster: Cluster) -> list[Problem]:
    queues = cluster.queues
    processes = _Processes([*cluster.beats, *cluster.workers, *cluster.app_workers], cluster.now)
    if shards.others():  # the cluster unites all shards
        processes = _read_processes(session, cluster.now)
        queues = count_queues(session, cluster.now, processes.workers)
    found = _of_path(session, processes)
    if kinds.COMMITS_STALLED in found:  # no process can report
        return found
    found += _of_queues(session, processes, queues, found)
    found += _of_user_code(session, processes)
    found += _of_processes(processes)
    if kinds.WRONG_CLOCK not in found and clocks.find_dispute(processes.beats):
        found.append(kinds.CLOCK_SKEW)
    if snapshot := snapshots.find_old(session):
        found.append(replace(kinds.OLD_SNAPSHOT, message=f"In PostgreSQL, {snapshot.text}.", remedy=snapshot.remedy))
    if limit := connection_limits.find_too_low(session.connection().exec_driver_sql):
        found = [_blame_limit(problem, limit) for problem in found]
        found.append(kinds.CONNECTION_LIMIT.of(message=limit.text))
    return found


def _blame_limit(problem: Problem, limit: connection_limits.Limit) -> Problem:
    """Replace the advice to add a worker, because that would need more connections."""
    if problem.kind in {kinds.QUEUE_BEHIND.kind, kinds.QUEUE_STUCK.kind}:
        return replace(problem, remedy=f"{limit.text} {connection_limits.REMEDY}")
    return problem


def _of_path(session: Session, processes: _Processes) -> list[Problem]:
    """Return the problems on the path of a run, from its beat to the record of its outcome."""
    # a stall silences the processes, but their rows stay, because nothing can delete them
    have_fallen_silent = bool(processes.rows) and not (processes.beats and processes.workers)
    if have_fallen_silent and database_outages.is_stalled(session):
        return [kinds.COMMITS_STALLED]
    found = [*_of_beats(processes.beats), *of_broker(processes.broker_outage), *_of_workers(processes)]
    if processes.broker_outage.is_total or any(problem.is_outage for problem in found):
        return found
    undeclared = _undeclared_queues(session, processes.beats)
    for queue, reason in undeclared.items():
        found.append(replace(kinds.QUEUE_UNDECLARED.of(queue=queue), remedy=reason))
    with actors.unrestricted(session):  # a restricted key sees no canary, but it does see the queues of workers
        statuses = canary.statuses(session, processes.now)
    for status in statuses:
        is_judged = status.queue not in undeclared and processes.have_settled(status.queue)
        if status.is_silent and is_judged and not processes.broker_outage.affects(status.queue):
            found.append(kinds.QUEUE_STUCK.of(queue=status.queue))
    return found


def _of_beats(beats: Sequence[Node]) -> Iterator[Problem]:
    if not beats:
        yield kinds.NO_BEAT
    elif all(abs(beat.details.get("clock_ahead", 0)) >= clocks.TOLERANCE.total_seconds() for beat in beats):
        yield kinds.WRONG_CLOCK


def _of_workers(processes: _Processes) -> Iterator[Problem]:
    if not processes.workers:
        yield kinds.WORKERS_DOWN
    elif not processes.accepting:
        yield kinds.WORKERS_DRAINING
    if count := nodes.count_stalled(processes.workers):
        stalled = kinds.WORKER_STALLED.of(workers=wording.count(count, "worker"), count=str(count))
        yield replace(stalled, is_outage=count == len(processes.workers))


def _undeclared_queues(session: Session, beats: Sequence[Node]) -> dict[str, str]:
    """Return the reason for each queue with unsent runs. A beat also remembers queues that are no longer used."""
    reasons = {}
    for beat in beats:
        for entry in beat.details.get("problems", {}).get("undeclared_queues", ()):
            reasons[entry["name"].removesuffix(messages.ASYNC_SUFFIX)] = entry["reason"]
    if not reasons:
        return {}
    unsent = select(Run.queue).where(run_conditions.in_state(RunState.PENDING), Run.waits_for.is_(None))
    queues = session.scalars(unsent.where(Run.queue.in_(reasons)).distinct().order_by(Run.queue))
    return {queue: reasons[queue] for queue in queues}


def _of_queues(
    session: Session, processes: _Processes, queues: Sequence[Queue], known: Sequence[Problem]
) -> list[Problem]:
    used = set(nodes.connected_apps(session))
    if processes.accepting:
        used.update(queue.name for queue in queues if queue.waiting)
    if processes.broker_outage.silences_apps:
        used -= settings.load().external_queues
    served = nodes.served_queues(session) if used else set()
    found = [replace(kinds.NO_WORKER, **vars(obstacle.no_worker(name)), queue=name) for name in sorted(used - served)]
    stopped = {problem.queue for problem in known if problem.is_outage}
    for queue in queues:
        is_explained = processes.broker_outage.affects(queue.name) or None in stopped or queue.name in stopped
        if queue.delay > policies.START_TOLERANCE and processes.have_settled(queue.name) and not is_explained:
            found.append(kinds.QUEUE_BEHIND.of(queue=queue.name))
    return found


def _of_user_code(session: Session, processes: _Processes) -> list[Problem]:
    actor = actors.current(session)
    if actor and actor.is_restricted:  # an error may quote the code of other people. Its own tasks name theirs.
        return []
    broken: dict[str, str] = {}
    for worker in processes.accepting:
        broken |= worker.details.get("broken_modules", {})
    outdated = clients.find_outdated(session, processes.now, processes.present(NodeKind.APP))
    found = [kinds.BROKEN_MODULE.of(name=name, message=error) for name, error in sorted(broken.items())]
    return found + [kinds.OUTDATED_CLIENT.of(process=name) for name in outdated]


def _of_processes(processes: _Processes) -> Iterator[Problem]:
    is_taking_over = any(beat.started_at > processes.now - BUCKET_GRACE for beat in processes.beats)
    if nodes.only_sweep_fires(processes.beats) and not is_taking_over:
        yield kinds.NO_BUCKET
    for kind, part in ((NodeKind.BEAT, Part.BEATS), (NodeKind.WORKER, Part.WORKERS)):
        if names := processes.lost(kind):
            lost = kinds.NO_CONTACT.of(processes=wording.listing(names, 1, " and "), count=str(len(names)))
            yield replace(lost, part=part)
