"""The table of the problems' kinds, for the product and the manual. `diagnosis` decides which are present.

A kind has a row for each of its causes. `Problem.of` fills the braces. If a row has no message, its finder words one.
"""

from dataclasses import replace
from functools import partial

from app.db import connection_limits
from app.enums import IncidentSubject, ObstacleKind
from app.monitoring import backups, disks, duplicate_machines, obstacle
from app.problems.problem import Part, Problem

_outage = partial(Problem, is_outage=True)
_warning = partial(Problem, is_warning=True)

COMMITS_STALLED = _outage(
    kind="commits_stalled",
    condition="PostgreSQL answers queries, but [confirms no commits](troubleshooting#postgresql-confirms-no-commits).",
    message="PostgreSQL confirms no commits, so no task starts.",
    remedy="Check its synchronous standby and its disk.",
    part=Part.DATABASE,
    label="Commits stalled",
    fails="beats",
)
NO_BEAT = _outage(
    kind="no_beat",
    condition="No beat has sent a heartbeat for 5 s.",
    message="No beat is running, so no task starts.",
    remedy="Start one with `punctual beat`, or check the logs.",
    part=Part.BEATS,
    label="None running",
    fails="beats",
)
WRONG_CLOCK = _outage(
    kind="wrong_clock",
    condition="[PostgreSQL's clock](troubleshooting#the-server-clock-is-wrong) differs from every beat's by a minute.",
    message="PostgreSQL's clock differs from that of every beat, so no task starts.",
    remedy="Synchronise these machines with a time server.",
    part=Part.BEATS,
    label="Wrong clock",
    fails="clock",
    subject=IncidentSubject.CLOCK,
    name="punctual.clock",
)
CLOCK_SKEW = _warning(
    kind="clock_skew",
    condition="PostgreSQL's clock differs by a minute from that of most machines with a beat.",
    message="PostgreSQL's clock differs from that of most machines, so tasks start at the wrong time.",
    remedy="Synchronise the primary's machine with a time server.",
    part=Part.DATABASE,
    label="Wrong clock",
    subject=IncidentSubject.DISPUTED_CLOCK,
    name=WRONG_CLOCK.name,
)
BROKER_UNAVAILABLE = Problem(
    kind="broker_unavailable",
    condition="No beat can [reach the broker](troubleshooting#the-broker-is-unavailable-or-has-an-alarm).",
    message="No beat can reach the broker. Workers take their runs from PostgreSQL, but the runs of Celery apps wait.",
    remedy="Start the broker, or correct BROKER_URL.",
    part=Part.BROKER,
    label="Unavailable",
    fails="broker",
    subject=IncidentSubject.BROKER,
    name="punctual.broker",
)
BROKER_ALARM = replace(
    BROKER_UNAVAILABLE,
    condition="RabbitMQ has a memory or disk alarm.",
    message="The broker blocks publishers because of a memory or disk alarm, so the runs of Celery apps wait.",
    remedy="Free memory or disk space on the node that `rabbitmq-diagnostics alarms` names.",
    label="Memory or disk alarm",
)
WORKERS_WITHOUT_BROKER = replace(
    BROKER_UNAVAILABLE,
    condition="No worker of a queue can reach the broker.",
    message="The workers of the {queues} cannot reach the broker, so Celery calls to them wait.",
    remedy="Check their BROKER_URL, their network and the logs.",
    label="Unavailable to workers",
    subject=IncidentSubject.BROKER_OF_WORKERS,
)
WORKERS_DOWN = _outage(
    kind="workers_down",
    condition="No worker has sent a heartbeat for 5 s.",
    message="No worker is running, so runs wait.",
    remedy="Start one with `punctual worker`, or check the logs.",
    part=Part.WORKERS,
    label="None running",
    fails="queues",
)
WORKERS_DRAINING = replace(
    WORKERS_DOWN,
    condition="All workers are draining.",
    message="All workers are draining, so new runs wait.",
    remedy="Start a new one with `punctual worker`.",
    label="All draining",
)
WORKER_STALLED = _outage(
    kind="worker_stalled",
    condition="A worker cannot record the outcomes of its runs. This is an outage only if all workers are affected.",
    message="{workers} cannot record the outcomes of runs.",
    remedy="Check PostgreSQL's disk, and the logs.",
    part=Part.WORKERS,
    label="{count} stalled",
    fails="workers",
)
QUEUE_STUCK = _outage(
    kind="queue_stuck",
    condition="A queue has workers, but they start no runs, not even its canary (a test run).",
    message="Queue {queue} does not execute runs.",
    remedy="Add a worker if long runs occupy all processes. Otherwise check the logs.",
    part=Part.QUEUES,
    label="Stuck",
    fails="queues",
)
QUEUE_UNDECLARED = replace(
    QUEUE_STUCK,
    kind="queue_undeclared",
    condition="A queue has unsent runs, and the broker rejects the queue.",
    message="Queue {queue} cannot be declared.",
    remedy="Check the queue's arguments in RabbitMQ, and the permissions of Punctual's user.",
)
NO_WORKER = replace(
    QUEUE_STUCK,
    kind=ObstacleKind.NO_WORKER,
    condition="A queue has active tasks or waiting runs but no worker, or a connected app has lost its workers.",
    remedy="Start a worker for the queue, or move its tasks.",
)
QUEUE_BEHIND = _warning(
    kind="queue_behind",
    condition="A run has waited more than 10 s for a free worker.",
    message="Queue {queue} is behind.",
    remedy="Add a worker, or give slow tasks their own queue. `punctual forecast` names the bottleneck.",
    part=Part.QUEUES,
    label="Behind",
)
NO_BUCKET = _warning(
    kind="no_bucket",
    condition="No beat holds a lease in Redis, so all runs start 3 s late.",
    message="No beat holds a bucket, so runs start 3 s late.",
    remedy="Check Redis, REDIS_URL and the logs.",
    part=Part.REDIS,
    label="Not in use",
    fails="beats",
)
NO_CONTACT = _warning(
    kind="no_contact",
    condition="A beat or worker stopped sending heartbeats within the last minute, and has not been replaced.",
    message="There is no contact with {processes}.",
    remedy="Check the machine and the logs.",
    part=Part.WORKERS,
    label="{count} without contact",
)
MACHINE_ABSENT = Problem(
    kind="machine_absent",
    condition="A joined machine has had no contact for 30 s.",
    message="There has been no contact with the machine {name} since {since}.",
    remedy="Run `punctual doctor` there. If it will not return, run `punctual machines remove {name}` on the server.",
    part=Part.WORKERS,
    label="Absent",
    fails="machines",
    subject=IncidentSubject.MACHINE,
    name="punctual.machine.{name}",
)
DUPLICATE_MACHINE = _warning(
    kind="duplicate_machine",
    condition="Two hosts are connected under the name of one joined machine.",
    remedy=duplicate_machines.REMEDY,
    part=Part.WORKERS,
    label="Duplicate machine",
    warns="machines",
    subject=IncidentSubject.DUPLICATE_MACHINE,
    name="punctual.duplicate_machine.{name}",
)
OUTDATED_CLIENT = _warning(
    kind="outdated_client",
    condition="A worker or sync process of a connected app has a client package before 0.9.0.",
    message="The client of {process} is older than 0.9.0.",
    remedy="Upgrade the package `punctual-client` in its app, and restart the app's workers and beats.",
    part=Part.WORKERS,
    label="Outdated client",
)
CONNECTION_LIMIT = _warning(
    kind="connection_limit",
    condition="A connection limit of PostgreSQL is below 20, or all its connections are in use."
    " `punctual doctor` exits with 1 if it gets no connection itself.",
    remedy=connection_limits.REMEDY,
    part=Part.DATABASE,
    label="Connection limit",
)
OLD_SNAPSHOT = _warning(
    kind="old_snapshot",
    condition="An old PostgreSQL snapshot slows the queries for runs.",
    remedy="End the long transaction or dump that holds it.",
    part=Part.DATABASE,
    label="Old snapshot",
    warns="snapshot",
)
DISK_NEARLY_FULL = _warning(
    kind="disk_nearly_full",
    condition="The disk of `punctual server` is nearly full. Below 200 MB, `punctual doctor` exits with 1.",
    remedy=disks.REMEDY,
    part=Part.DATABASE,
    label="Disk nearly full",
    warns="disk",
    subject=IncidentSubject.DISK,
    name="punctual.disk",
)
BACKUP_OVERDUE = _warning(
    kind="backup_overdue",
    condition="The service has made no backup for 26 hours, although its timer is on.",
    remedy=backups.REMEDY,
    part=Part.DATABASE,
    label="Backup overdue",
    fails="backup",
    subject=IncidentSubject.BACKUP,
    name="punctual.backup",
)
AUTO_PAUSED = _warning(
    kind="auto_paused",
    condition="Punctual has paused a task that it cannot read.",
    message="Punctual has paused the task {tasks}.",
    remedy="Correct the cause that the System page and `punctual system` list for each.",
    label="Auto-paused",
)
SOURCE_SILENT = replace(
    AUTO_PAUSED,
    condition="No process has read an app's schedule for two minutes.",
    message="The schedule of {name} was last compared at {since}, so changes in the app have no effect.",
    remedy="Start `celery beat -S punctual.celery:Scheduler`.",
    label="Not in sync",
    subject=IncidentSubject.SOURCE,
    name="punctual.scheduler.{name}",
)
SOURCE_WITH_BOTH_BEATS = replace(
    SOURCE_SILENT,
    condition="An app's regular `celery beat` has run beside its sync process for a minute.",
    message="The tasks of {name} are paused, because a `celery beat` without `-S punctual.celery:Scheduler` runs"
    " beside the ones with this option.",
    remedy="Stop one of the two kinds.",
)
SOURCE_REJECTED = replace(
    SOURCE_SILENT,
    condition="An entry of an app's schedule has been rejected for 10 s, or all entries have disappeared.",
    message="{message}",
    remedy="The log of the app's beat has details.",
    name="punctual.entries.{name}",
)
CONTACT_FAILING = _warning(
    kind="contact_failing",
    condition="A [notification](notifications#if-a-notification-is-not-delivered) to a contact has finally failed,"
    " or has failed for 15 minutes.",
    message="Notifications to {contact}{about} do not arrive: {error}.",
    remedy="Correct or remove that contact. `punctual notifications list` shows the deliveries.",
    label="Undelivered",
    fails="channels",
    subject=IncidentSubject.CONTACT,
    name="{name}",
)
BROKEN_MODULE = Problem(
    kind=ObstacleKind.BROKEN_MODULE,
    condition="A worker failed to import a task module, so its targets are missing.",
    remedy=obstacle.MODULE_REMEDY,
    part=Part.WORKERS,
    label="Broken module",
    fails="targets",
    subject=IncidentSubject.MODULE,
    name="punctual.module.{name}",
)

# `app.obstacles` words these for each task.
OF_TASKS = (
    Problem(
        kind=ObstacleKind.UNKNOWN_TARGET,
        condition="No worker of the queue has the target.",
        remedy="Correct the task's target or queue, or add the module to `PUNCTUAL_TASK_MODULES` and reload.",
        fails="targets",
    ),
    Problem(
        kind=ObstacleKind.ARGUMENTS,
        condition="The names or the number of arguments do not match the function.",
        remedy="Edit the task or the function.",
    ),
    Problem(
        kind=ObstacleKind.SECRET,
        condition="A secret no longer exists, has no value on the workers, or may not be sent to this receiver.",
        remedy="Set the secret again, with the receiver's host.",
    ),
    Problem(
        kind=ObstacleKind.COMMANDS_OFF,
        condition="The task runs a shell command, but the workers allow none.",
        remedy="Set `PUNCTUAL_SHELL=on` for the workers.",
        fails="targets",
    ),
    Problem(
        kind=ObstacleKind.PRIVATE_ADDRESS,
        condition="The URL has a private IP address or `localhost`, but the workers allow none.",
        remedy="Set `PUNCTUAL_HTTP_ALLOW_PRIVATE=on`, if you trust everyone who can create tasks.",
    ),
    Problem(
        kind=ObstacleKind.PLACEHOLDER,
        condition="The task uses `{{caused_by.…}}`, but its schedule type is not `after`.",
        remedy="Remove the placeholder, or change the schedule.",
    ),
    Problem(
        kind=ObstacleKind.MISSING_FILE,
        condition="A command's program or working directory is missing. Only `punctual server` checks this.",
        remedy="Correct the command, or provide the file.",
    ),
    Problem(
        kind=ObstacleKind.PREDECESSOR_FAILING,
        condition="The task waits for its upstream task to succeed, but that task's last run failed.",
        remedy="Repair that task, and retry its run.",
    ),
    Problem(
        kind=ObstacleKind.PREDECESSOR_PAUSED,
        condition="The upstream task, or an awaited task, is paused.",
        remedy="Resume it.",
    ),
    Problem(
        kind=ObstacleKind.PREDECESSOR_DELETED,
        condition="The upstream task is deleted.",
        remedy="Restore it, or change this task's schedule.",
    ),
    Problem(
        kind=ObstacleKind.AWAITED_TASK,
        condition="The task waits for a task that was renamed or deleted, or has ended.",
        remedy="Correct the names in `kwargs`, or restore that task or extend its schedule.",
    ),
)

ALL = (*(row for row in list(globals().values()) if isinstance(row, Problem)), *OF_TASKS)
OF_KIND = {row.kind: row for row in ALL}
OF_SUBJECT = {row.subject: row for row in ALL if row.subject}
