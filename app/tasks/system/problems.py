"""The kinds of the system's problems, and their texts. `diagnosis` decides which are present."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from app import shards
from app.db import connection_limits
from app.enums import IncidentSubject, TaskState
from app.models import Task
from app.monitoring import disks, duplicate_machines, obstacle
from app.monitoring.broker_outages import Outage
from app.monitoring.obstacle import Obstacle
from app.monitoring.snapshots import OldSnapshot
from app.queries.obstacles import Cause
from punctual.text import wording

MAX_NAMED_QUEUES = 10


class Part(StrEnum):
    BEATS = "Beats"
    WORKERS = "Workers"
    QUEUES = "Queues"
    BROKER = "Broker"
    REDIS = "Redis"
    DATABASE = "Database"
    TASKS = "Tasks"


class Kind(StrEnum):
    """The kinds that only the system has. It shares those of `ObstacleKind` with its tasks."""

    COMMITS_STALLED = "commits_stalled"
    """Outage: PostgreSQL answers queries, but confirms no commits.
    Fix: [Check its synchronous standby](docs/guides/troubleshooting.md#postgresql-confirms-no-commits) and its disk."""
    NO_BEAT = "no_beat"
    """Outage: No beat has sent a heartbeat for 5 s. Fix: Start one with `punctual beat`, or check the logs."""
    WRONG_CLOCK = "wrong_clock"
    """Outage: PostgreSQL's clock differs from every beat's clock by a minute.
    Fix: [Correct the clock](docs/guides/troubleshooting.md#the-server-clock-is-wrong)."""
    CLOCK_SKEW = "clock_skew"
    """PostgreSQL's clock differs by a minute from that of most machines with a beat.
    Fix: [Correct the clock](docs/guides/troubleshooting.md#the-server-clock-is-wrong)."""
    BROKER_UNAVAILABLE = "broker_unavailable"
    """The beats, or all workers of a queue, cannot use the broker.
    Fix: [Check the broker](docs/guides/troubleshooting.md#the-broker-is-unavailable-or-has-an-alarm)."""
    WORKERS_DOWN = "workers_down"
    """Outage: No worker has sent a heartbeat for 5 s, or all workers are draining.
    Fix: Start one with `punctual worker`, or check the logs."""
    WORKER_STALLED = "worker_stalled"
    """Outage: A worker cannot record the outcomes of its runs. This is an outage only if all workers are affected.
    Fix: Check PostgreSQL's disk, and the logs."""
    QUEUE_UNDECLARED = "queue_undeclared"
    """Outage: A queue has unsent runs, and the broker rejects the queue.
    Fix: Check the queue's arguments in RabbitMQ, and the permissions of Punctual's user."""
    QUEUE_STUCK = "queue_stuck"
    """Outage: A queue has workers, but they start no runs, not even its canary (a test run).
    Fix: Add a worker if long runs occupy all processes. Otherwise check the logs."""
    QUEUE_BEHIND = "queue_behind"
    """A run has waited more than 10 s for a free worker. Fix: Add a worker, or give slow tasks their own queue."""
    NO_BUCKET = "no_bucket"
    """No beat holds a lease in Redis, so all runs start 3 s late. Fix: Check Redis, `REDIS_URL` and the logs."""
    NO_CONTACT = "no_contact"
    """A beat or worker stopped sending heartbeats within the last minute, and has not been replaced.
    Fix: Check its machine and the logs."""
    MACHINE_ABSENT = "machine_absent"
    """A joined machine has had no contact for 30 s.
    Fix: Run `punctual doctor` there. If it will not return, run `punctual machines remove NAME` on the server."""
    DUPLICATE_MACHINE = "duplicate_machine"
    """Two hosts are connected under the name of one joined machine.
    Fix: Stop Punctual on one of them, or add it under another name."""
    OUTDATED_CLIENT = "outdated_client"
    """A worker or sync process of a connected app has a client package before 0.9.0.
    Fix: Upgrade `punctual-client` in the app."""
    CONNECTION_LIMIT = "connection_limit"
    """A connection limit of PostgreSQL is below 20, or all its connections are in use. `punctual doctor` exits with 1
    if it gets no connection itself. Fix: Raise the limit, or run fewer processes."""
    DISK_NEARLY_FULL = "disk_nearly_full"
    """The disk of `punctual server` is nearly full. Below 200 MB, `punctual doctor` exits with 1.
    Fix: Enlarge the disk, or move old backups away. Never delete files in `postgresql/` or `redis/`."""
    OLD_SNAPSHOT = "old_snapshot"
    """An old PostgreSQL snapshot slows the queries for runs. Fix: End the long transaction or dump that holds it."""
    AUTO_PAUSED = "auto_paused"
    """Punctual has paused a task that it cannot read, or cannot sync an app's schedule.
    Fix: Correct the cause that `punctual system` lists."""


@dataclass(frozen=True, kw_only=True)
class Problem(Obstacle):
    """An obstacle of the system, or one that tasks share."""

    part: Part
    label: str
    """The state of that part, in a few words."""
    is_warning: bool = False
    """Whether runs still succeed, at worst late."""
    paused_names: tuple[str, ...] = ()
    """The tasks of the kind `auto_paused`."""
    is_outage: bool = False
    """Whether it stops all tasks of its queue and its shard."""
    queue: str | None = None
    """None if it is not limited to one queue."""
    shard: int | None = None
    """None if all shards have it."""
    tasks: Cause | None = None
    """The tasks that have it as their own obstacle."""
    subject: IncidentSubject | None = None
    """The subject of the incidents that report the same problem."""

    def stops(self, task: Task) -> bool:
        if not self.is_outage or task.state != TaskState.ACTIVE:
            return False
        return self.queue in {None, task.queue} and self.shard in {None, shards.of_task(task.id)}


COMMITS_STALLED = Problem(
    kind=Kind.COMMITS_STALLED,
    message="PostgreSQL confirms no commits, so no task starts.",
    remedy="Check its synchronous standby and its disk.",
    part=Part.DATABASE,
    label="Commits stalled",
    is_outage=True,
)
NO_BEAT = Problem(
    kind=Kind.NO_BEAT,
    message="No beat is running, so no task starts.",
    remedy="Start one with `punctual beat`, or check the logs.",
    part=Part.BEATS,
    label="None running",
    is_outage=True,
)
WRONG_CLOCK = Problem(
    kind=Kind.WRONG_CLOCK,
    message="PostgreSQL's clock differs from that of every beat, so no task starts.",
    remedy="Synchronise these machines with a time server.",
    part=Part.BEATS,
    label="Wrong clock",
    subject=IncidentSubject.CLOCK,
    is_outage=True,
)
CLOCK_SKEW = Problem(
    kind=Kind.CLOCK_SKEW,
    message="PostgreSQL's clock differs from that of most machines, so tasks start at the wrong time.",
    remedy="Synchronise the primary's machine with a time server.",
    part=Part.DATABASE,
    label="Wrong clock",
    subject=IncidentSubject.DISPUTED_CLOCK,
    is_warning=True,
)
BROKER_UNAVAILABLE = Problem(
    kind=Kind.BROKER_UNAVAILABLE,
    message="The broker does not answer, so the runs of Celery apps wait.",
    remedy="Start it, or correct BROKER_URL.",
    part=Part.BROKER,
    label="Unavailable",
    subject=IncidentSubject.BROKER,
)
BROKER_ALARM = Problem(
    kind=Kind.BROKER_UNAVAILABLE,
    message="The broker blocks publishers because of a memory or disk alarm, so the runs of Celery apps wait.",
    remedy="Free memory or disk space on the node that `rabbitmq-diagnostics alarms` names.",
    part=Part.BROKER,
    label="Memory or disk alarm",
    subject=IncidentSubject.BROKER,
)
WORKERS_DOWN = Problem(
    kind=Kind.WORKERS_DOWN,
    message="No worker is running, so runs wait.",
    remedy="Start one with `punctual worker`, or check the logs.",
    part=Part.WORKERS,
    label="None running",
    is_outage=True,
)
WORKERS_DRAINING = Problem(
    kind=Kind.WORKERS_DOWN,
    message="All workers are draining, so new runs wait.",
    remedy="Start a new one with `punctual worker`.",
    part=Part.WORKERS,
    label="All draining",
    is_outage=True,
)
NO_BUCKET = Problem(
    kind=Kind.NO_BUCKET,
    message="No beat holds a bucket, so runs start 3 s late.",
    remedy="Check Redis, REDIS_URL and the logs.",
    part=Part.REDIS,
    label="Not in use",
    is_warning=True,
)


def of_broker(outage: Outage) -> list[Problem]:
    found = []
    if outage.is_unreachable:
        found.append(BROKER_UNAVAILABLE)
    if outage.has_alarm:
        found.append(BROKER_ALARM)
    if outage.queues:
        found.append(_workers_without_broker(sorted(outage.queues)))
    return found


def _workers_without_broker(queues: list[str]) -> Problem:
    noun = "queues" if queues[1:] else "queue"
    names = wording.listing(queues, MAX_NAMED_QUEUES)
    return Problem(
        kind=Kind.BROKER_UNAVAILABLE,
        message=f"The workers of the {noun} {names} cannot reach the broker, so Celery calls to them wait.",
        remedy="Check their BROKER_URL, their network and the logs.",
        part=Part.BROKER,
        label="Unavailable to workers",
        subject=IncidentSubject.BROKER_OF_WORKERS,
    )


def stalled(count: int, *, are_all: bool) -> Problem:
    return Problem(
        kind=Kind.WORKER_STALLED,
        message=f"{wording.count(count, 'worker')} cannot record the outcomes of runs.",
        remedy="Check PostgreSQL's disk, and the logs.",
        part=Part.WORKERS,
        label=f"{count} stalled",
        is_outage=are_all,
    )


def no_contact(part: Part, names: list[str]) -> Problem:
    listed = wording.listing(names, 1, " and ")
    return Problem(
        kind=Kind.NO_CONTACT,
        message=f"There is no contact with {listed}.",
        remedy="Check the machine and the logs.",
        part=part,
        label=f"{len(names)} without contact",
        is_warning=True,
    )


def absent_machine(reason: str) -> Problem:
    """Return the problem for the note of a machine's incident."""
    message, _, remedy = reason.partition(". ")
    return Problem(
        kind=Kind.MACHINE_ABSENT,
        message=f"{message}.",
        remedy=remedy,
        part=Part.WORKERS,
        label="Absent",
        subject=IncidentSubject.MACHINE,
    )


def duplicate_machine(reason: str) -> Problem:
    """Return the problem for the note of the incident about several hosts under one name."""
    return Problem(
        kind=Kind.DUPLICATE_MACHINE,
        message=reason.removesuffix(f" {duplicate_machines.REMEDY}"),
        remedy=duplicate_machines.REMEDY,
        part=Part.WORKERS,
        label="Duplicate machine",
        is_warning=True,
        subject=IncidentSubject.DUPLICATE_MACHINE,
    )


def nearly_full_disk(reason: str) -> Problem:
    """Return the problem for the note of the disk's incident."""
    return Problem(
        kind=Kind.DISK_NEARLY_FULL,
        message=reason.removesuffix(f" {disks.REMEDY}"),
        remedy=disks.REMEDY,
        part=Part.DATABASE,
        label="Disk nearly full",
        is_warning=True,
        subject=IncidentSubject.DISK,
    )


def unsynced_source(reason: str) -> Problem:
    """Return the problem for the note of a source's incident. Its kind is the one that programs know."""
    return Problem(
        kind=Kind.AUTO_PAUSED,
        message=reason,
        remedy="The log of the app's beat has details.",
        part=Part.TASKS,
        label="Not in sync",
        is_warning=True,
        subject=IncidentSubject.SOURCE,
    )


OF_REASON: dict[IncidentSubject | None, Callable[[str], Problem]] = {
    IncidentSubject.MACHINE: absent_machine,
    IncidentSubject.DUPLICATE_MACHINE: duplicate_machine,
    IncidentSubject.DISK: nearly_full_disk,
    IncidentSubject.SOURCE: unsynced_source,
}
"""The problems that only their incidents show. `diagnosis` finds the others without that delay."""


def broken_module(error: str) -> Problem:
    return Problem(
        **vars(obstacle.broken_module(error)), part=Part.WORKERS, label="Broken module", subject=IncidentSubject.MODULE
    )


def outdated_client(process: str) -> Problem:
    return Problem(
        kind=Kind.OUTDATED_CLIENT,
        message=f"The client of {process} is older than 0.9.0.",
        remedy="Upgrade the package `punctual-client` in its app, and restart the app's workers and beats.",
        part=Part.WORKERS,
        label="Outdated client",
        is_warning=True,
    )


def no_worker(queue: str) -> Problem:
    return _of_queue(queue=queue, **vars(obstacle.no_worker(queue)))


def undeclared(queue: str, reason: str) -> Problem:
    return _of_queue(Kind.QUEUE_UNDECLARED, queue, f"Queue {queue} cannot be declared.", reason)


def stuck(queue: str) -> Problem:
    remedy = "It has workers. Add one if long runs occupy all their processes. Otherwise check the logs."
    return _of_queue(Kind.QUEUE_STUCK, queue, f"Queue {queue} does not execute runs.", remedy)


def _of_queue(kind: str, queue: str, message: str, remedy: str) -> Problem:
    return Problem(
        kind=kind, message=message, remedy=remedy, part=Part.QUEUES, label="Stuck", is_outage=True, queue=queue
    )


def behind(queue: str) -> Problem:
    return Problem(
        kind=Kind.QUEUE_BEHIND,
        message=f"Queue {queue} is behind.",
        remedy="Add a worker, or give slow tasks their own queue. `punctual forecast` names the bottleneck.",
        part=Part.QUEUES,
        label="Behind",
        is_warning=True,
        queue=queue,
    )


def connection_limit(limit: connection_limits.Limit) -> Problem:
    return Problem(
        kind=Kind.CONNECTION_LIMIT,
        message=limit.text,
        remedy=connection_limits.REMEDY,
        part=Part.DATABASE,
        label="Connection limit",
        is_warning=True,
    )


def old_snapshot(snapshot: OldSnapshot) -> Problem:
    return Problem(
        kind=Kind.OLD_SNAPSHOT,
        message=f"In PostgreSQL, {snapshot.text}.",
        remedy=snapshot.remedy,
        part=Part.DATABASE,
        label="Old snapshot",
        is_warning=True,
    )


def auto_paused(names: list[str]) -> Problem:
    others = " and others" if names[1:] else ""
    return Problem(
        kind=Kind.AUTO_PAUSED,
        message=f"Punctual has paused the task {names[0]}{others}.",
        remedy="Correct the cause that the System page and `punctual system` list for each.",
        part=Part.TASKS,
        label="Auto-paused",
        paused_names=tuple(names),
        is_warning=True,
    )


def of_tasks(cause: Cause) -> Problem:
    return Problem(**vars(cause.obstacle), part=Part.TASKS, label="Cannot run", tasks=cause)
