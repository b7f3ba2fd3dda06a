"""Queries for the operation of the cluster: processes, queues, API keys and the audit log."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache, partial

from sqlalchemy import Select, func, select, text
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import set_committed_value

from app import shards
from app.access import actors
from app.access.api_keys import count_in_use
from app.db import run_conditions
from app.enums import NodeKind, RunState, Wait
from app.messages import CALLS_QUEUE, DEAD_LETTERS, DEFAULT_QUEUE
from app.models import ApiKey, AuditEntry, Node, Run, Target, Task
from app.monitoring import capacities, nodes, offers, releases
from app.monitoring.bottlenecks import Capacity
from app.queries import pagination
from app.queries.pagination import Order, Page
from app.shards import layout, sessions

OWN_QUEUES = (DEFAULT_QUEUE, CALLS_QUEUE, DEAD_LETTERS)

MAX_PAUSED_TASKS = 100
"""Maximum number of automatically paused tasks to show."""

MAX_DRAINING_RUNS = 20

NEWEST_KEY = Order(column=ApiKey.created_at, ascending=False, parse=pagination.parse_time)
NEWEST_ENTRY = Order(column=AuditEntry.id, ascending=False, parse=pagination.parse_integer)
LATEST_ENTRY = Order(column=AuditEntry.at, ascending=False, parse=pagination.parse_time)


@dataclass(frozen=True, kw_only=True)
class Queue:
    """A queue with its workers and unclaimed runs, according to PostgreSQL."""

    name: str
    processes: int
    """Number of processes of the workers that consume it."""
    waiting: int
    """Number of fired runs that no worker has claimed, except runs that wait for a limit."""
    backlog: int
    """Number of waiting runs that need only a worker with room."""
    async_backlog: int
    """Number of these that need a place on an event loop, and no process."""
    running: int
    """Number of running runs, including runs that occupy no process."""
    oldest: timedelta | None
    """How long the oldest waiting run has waited. None if no run is waiting."""
    delay: timedelta
    """The longest time for which a run of the backlog has waited since it was sent."""


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """The running processes, the queues and the automatically paused tasks."""

    now: datetime
    beats: list[Node]
    workers: list[Node]
    app_workers: list[Node]
    """The workers of connected apps."""
    queues: list[Queue]
    paused_tasks: list[Task]
    """Tasks that Punctual paused, latest first."""


def cluster(session: Session, now: datetime) -> Cluster:
    """Return the state of the cluster: processes by start time, queues by name."""
    live_nodes = session.scalars(select(Node).order_by(Node.started_at, Node.name)).all()
    is_paused = Task.auto_pause_reason.is_not(None) & Task.target.not_in(releases.OLD_CARRIERS)
    paused_tasks = select(Task).where(is_paused).order_by(Task.updated_at.desc()).limit(MAX_PAUSED_TASKS)
    workers = [node for node in live_nodes if node.kind == NodeKind.WORKER]
    if (actor := actors.current(session)) and actor.is_restricted:
        _restrict_reports(session, live_nodes)
    return Cluster(
        now=now,
        beats=[node for node in live_nodes if node.kind == NodeKind.BEAT],
        workers=workers,
        app_workers=[node for node in live_nodes if node.kind == NodeKind.APP],
        queues=count_queues(session, now, [worker for worker in workers if nodes.is_present(worker, now)]),
        paused_tasks=list(session.scalars(paused_tasks)),
    )


def _restrict_reports(session: Session, processes: Sequence[Node]) -> None:
    """Replace the details in which processes report on the tasks of all teams. The rows do not change."""
    query = select(Run.worker, Run.target).where(run_conditions.in_state(RunState.RUNNING))
    running = Counter[tuple[str | None, bool]]()
    for rows in shards.ask_each(session, lambda shard: shard.execute(query).all()):
        known = capacities.read(session, {target for _, target in rows})
        running.update((worker, known.get(target, Capacity.POOL) != Capacity.POOL) for worker, target in rows)
    for node in processes:
        details = dict(node.details)
        if node.kind == NodeKind.WORKER:
            details |= {"running": running[node.name, False], "async_runs": running[node.name, True]}
        if "problems" in details:
            details["problems"] = details["problems"] | {"invalid_entries": []}
        set_committed_value(node, "details", details)


def visible_depths(actor: actors.Actor | None, depths: Mapping[str, int | None]) -> dict[str, int | None]:
    """Return None instead of the depth of each queue that may hold the messages of other teams."""
    return {name: depth if actor is None or actor.can_see(name, {}) else None for name, depth in depths.items()}


def draining_runs(session: Session, workers: Sequence[Node]) -> list[Run]:
    """Return the oldest runs for which draining workers wait."""
    names = [worker.name for worker in workers if worker.details.get("draining")]
    if not names:
        return []
    query = select(Run).where(run_conditions.in_state(RunState.RUNNING), Run.worker.in_(names))
    return list(session.scalars(query.order_by(Run.attempt_started_at, Run.id).limit(MAX_DRAINING_RUNS)))


def count_queues(session: Session, now: datetime, workers: Sequence[Node]) -> list[Queue]:
    """Return each queue with its open runs, and with the processes of these workers."""
    processes = Counter[str]()
    for worker in workers:
        processes.update(dict.fromkeys(worker.details["queues"], worker.details["processes"]))
    by_queue = defaultdict(list)
    for row in session.execute(_count_runs()):
        by_queue[row.queue].append(row)
    served: dict[str, list[offers.Offer]] = {}
    on_loops: set[str] = set()
    if any(row.backlog for rows in by_queue.values() for row in rows):
        served = offers.by_queue(session, now)
        on_loops.update(session.scalars(select(Target.name).where(capacities.of(Target.name) == Capacity.LOOPS)))
    queues = []
    for name in sorted({*OWN_QUEUES, *processes, *by_queue}):
        rows = by_queue[name]
        since = min((row.since for row in rows if row.since), default=None)
        oldest = max(now - since, timedelta(0)) if since else None
        # a further worker would lack the same targets, but the first one of a queue may have all
        startable = [
            row for row in rows if not (processes[name] and offers.is_missing(row.target, served.get(name, ())))
        ]
        sent_at = min((row.sent_at for row in startable if row.sent_at), default=now)
        queues.append(
            Queue(
                name=name,
                processes=processes[name],
                waiting=sum(row.waiting for row in rows),
                backlog=sum(row.backlog for row in startable),
                async_backlog=sum(row.backlog for row in startable if row.target in on_loops),
                running=sum(row.running for row in rows),
                oldest=oldest,
                delay=now - sent_at,
            )
        )
    return queues


@cache
def _count_runs() -> Select[str, str, int, int, datetime, datetime | None, int]:
    is_waiting = Run.state != RunState.RUNNING
    # an index finds the runs that do not wait for a limit, however many others do
    is_unlimited = Run.waits_for.is_(None) | run_conditions.waits_for(Wait.RUN)
    query = select(
        Run.queue,
        Run.target,
        func.count().filter(is_waiting).label("waiting"),
        func.count().filter(is_waiting, Run.waits_for.is_(None)).label("backlog"),
        func.min(Run.fired_at).filter(is_waiting).label("since"),
        func.min(Run.published_at).filter(is_waiting, Run.waits_for.is_(None)).label("sent_at"),
        func.count().filter(Run.state == RunState.RUNNING).label("running"),
    ).where(run_conditions.in_state(RunState.PENDING, RunState.QUEUED, RunState.RUNNING), is_unlimited)
    return query.group_by(Run.queue, Run.target)


def api_keys(session: Session, *, limit: int, after: str | None) -> Page[ApiKey]:
    """Return API keys, newest first, including revoked ones."""
    page = pagination.page(session, select(ApiKey), NEWEST_KEY, ApiKey.id, limit, after)
    numbers = count_in_use(session, [key.id for key in page.items])
    for key in page.items:
        session.expunge(key)  # do not save the exact number, because the column stores an upper bound
        key.tasks = numbers.get(key.id, 0)
    return page


def audit(
    session: Session,
    *,
    since: datetime | None = None,
    until: datetime | None = None,
    user: str | None = None,
    limit: int,
    after: str | None,
    **column_values: str,
) -> Page[AuditEntry]:
    """Return entries of the audit log, newest first, whose columns match all values in `column_values`.

    `user` is the id of an actor, or a part of its name.
    """
    query = select(AuditEntry).filter_by(**{name: value for name, value in column_values.items() if value})
    if user:
        query = query.where(AuditEntry.actor.in_(_actor_ids(session, user)))
    if since:
        query = query.where(AuditEntry.at >= since)
    if until:
        query = query.where(AuditEntry.at < until + timedelta(milliseconds=1))  # for rounded times, see `runs`
    order, actor = audit_order(), actors.current(session)
    # after a split, the task of an entry may be in another shard
    if not shards.others() or (actor and actor.is_restricted):
        return pagination.page(session, query, order, AuditEntry.id, limit, after)
    # through the views of all shards, PostgreSQL would sort all entries of a shard for one page
    pages = []
    for shard in sorted([shards.current(), *shards.others()]):
        own = query.where(AuditEntry.id >= shard << layout.AUDIT_ID_BITS)  # a split has copied the earlier entries
        read = partial(pagination.page, query=own, order=order, key=AuditEntry.id, limit=limit, after=after)
        pages.append(sessions.ask_in(session, shard, read))
    return pagination.merge(pages, order, limit)


def _actor_ids(session: Session, user: str) -> set[str]:
    found = [row for rows in shards.ask_each(session, lambda shard: shard.execute(_ACTORS).all()) for row in rows]
    if any(row.actor == user for row in found):
        return {row.actor for row in found if user in {row.actor, row.actor_name}}
    return {row.actor for row in found if user.casefold() in row.actor_name.casefold()}


def audit_order() -> Order:
    """Return the order of the audit log. Each shard has its own range of ids, so only the times can be compared."""
    return LATEST_ENTRY if shards.others() else NEWEST_ENTRY


# Names have no index. This skips through the index of the ids, and reads the latest entry of each.
_ACTORS = text("""
    WITH RECURSIVE latest AS (
        (SELECT actor, actor_name FROM audit ORDER BY actor DESC, id DESC LIMIT 1)
        UNION ALL
        SELECT earlier.* FROM latest, LATERAL (
            SELECT actor, actor_name FROM audit WHERE actor < latest.actor ORDER BY actor DESC, id DESC LIMIT 1
        ) AS earlier
    )
    SELECT actor, actor_name FROM latest
""")
