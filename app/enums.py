"""States and other fixed values of tasks, runs and incidents."""

from enum import StrEnum


class TaskState(StrEnum):
    """The state of a task."""

    ACTIVE = "active"
    """Its slots are fired. A person can pause or delete it. `dispatch` completes it when no slot is left."""
    PAUSED = "paused"
    """No slot is fired until a person resumes it, or `resume_paused` does at its `resumes_at`. A disabled task has
    this state until it is also enabled."""
    COMPLETED = "completed"
    """No slot is left. A new schedule with future slots makes it active again. `retention` deletes it after a while."""
    DELETED = "deleted"
    """Hidden from clients, but kept until its runs expire."""


class DisabledReason(StrEnum):
    """Why a task is disabled, see `app.tasks.pauses.stops`."""

    APP = "app"
    """Its entry is disabled, has ended or was deleted."""
    REJECTED = "rejected"
    """Its entry is not valid, so the task still has a call that the app has replaced."""
    RELEASED = "released"
    """The app's own scheduler sends its calls, until a process copies the entry again."""
    IMPORT = "import"
    """Its entry was disabled at the last import."""
    APPLY = "apply"
    """Its task file had `state: paused` at the last `apply`."""


IN_USE = frozenset({TaskState.ACTIVE, TaskState.PAUSED})
"""States in which the name of a task is reserved and the task counts toward the `max_tasks` of its key."""


class RunState(StrEnum):
    """The state of a run, and how the run leaves it."""

    PENDING = "pending"
    """Recorded, but its message may not have been sent. `dispatch` or the chore `publish_pending` sends it, unless the
    run waits for an event: see `Wait`."""
    QUEUED = "queued"
    """The broker has confirmed the message. A worker claims the run.

    If the target belongs to another app, no worker of Punctual claims the run. It ends when that app reports a result.
    """
    RUNNING = "running"
    """Claimed by a worker, which records the result.

    If the worker has not started a run of its batch, it can make that run pending again. If the worker has died,
    `rescue_lost` ends the attempt.
    """
    RETRYING = "retrying"
    """An attempt failed. `publish_retries` makes the run pending at `retry_at`."""
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    """No attempts are left. A person can request another attempt."""
    CANCELLED = "cancelled"
    SKIPPED = "skipped"
    """Recorded, but not executed, so that a backfill makes it pending. Or it had nothing to do."""


class Health(StrEnum):
    """Whether a task works."""

    FAILING = "failing"
    """Its last run failed."""
    LATE = "late"
    """Its last run started late or was missed."""
    HEALTHY = "healthy"
    PAUSED = "paused"
    FINISHED = "finished"
    """It has no slot left, and its last run did not fail within the last day."""


class ObstacleKind(StrEnum):
    """Why the next run of a task cannot succeed: see `app.problems.kinds`."""

    NO_WORKER = "no_worker"
    UNKNOWN_TARGET = "unknown_target"
    BROKEN_MODULE = "broken_module"
    ARGUMENTS = "arguments"
    SECRET = "secret"  # noqa: S105 - the name of a kind
    COMMANDS_OFF = "commands_off"
    PRIVATE_ADDRESS = "private_address"
    PLACEHOLDER = "placeholder"
    MISSING_FILE = "missing_file"
    PREDECESSOR_FAILING = "predecessor_failing"
    PREDECESSOR_PAUSED = "predecessor_paused"
    PREDECESSOR_DELETED = "predecessor_deleted"
    AWAITED_TASK = "awaited_task"


class Wait(StrEnum):
    """The event for which a pending run waits before it is sent."""

    RUN = "run"
    """The end of another run of its task, see `Overlap`. `publish_held` checks for it."""
    LIMIT = "limit"
    """A free place in its limit. The admitter of a beat sends the run."""
    RESUME = "resume"
    """The end of its task's pause, after `punctual restore --hold`. It also holds back the next attempt of a running
    or retrying run. `release_restored` checks for it."""


class Role(StrEnum):
    """The permissions of a key. Each role includes the ones before it. `meanings.ROLE` describes them."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    EDITOR = "editor"
    ADMIN = "admin"

    def includes(self, other: "Role") -> bool:
        roles = list(Role)
        return roles.index(other) <= roles.index(self)


class Via(StrEnum):
    """The interface that was used for a change."""

    API = "api"
    PAGE = "page"
    CELERY = "celery"


class OnClosed(StrEnum):
    """The fate of a slot on a day that the schedule's calendar closes."""

    SKIP = "skip"
    NEXT = "next"
    PREVIOUS = "previous"


class ReportedRuns(StrEnum):
    """The runs whose end is notified."""

    NONE = "none"
    FAILED = "failed"
    WITH_OUTPUT = "with_output"
    ALL = "all"


class Subject(StrEnum):
    """The kind of object that was changed."""

    TASK = "task"
    RUN = "run"
    KEY = "key"
    LIMIT = "limit"
    CALENDAR = "calendar"


class Action(StrEnum):
    """The kind of change."""

    CREATE = "create"
    CHANGE = "change"
    PAUSE = "pause"
    RESUME = "resume"
    SKIP = "skip"
    UNSKIP = "unskip"
    DELETE = "delete"
    RESTORE = "restore"
    RUN = "run"
    BACKFILL = "backfill"
    CANCEL = "cancel"
    RETRY = "retry"
    REVOKE = "revoke"
    DISMISS = "dismiss"


class NodeKind(StrEnum):
    """The kind of a process in the cluster."""

    BEAT = "beat"
    WORKER = "worker"
    APP = "app"
    """A worker of a connected app."""


class Reason(StrEnum):
    """Why a run ended or was skipped, in addition to its state."""

    ERROR = "error"
    TIMEOUT = "timeout"
    LOST = "lost"
    REJECTED = "rejected"
    BUSY = "busy"
    """The receiver asked for a pause, see `punctual.ReceiverBusy`."""
    BY_USER = "by_user"
    OVERLAP = "overlap"
    TASK_DELETED = "task_deleted"
    MISSED = "missed"
    PAUSED = "paused"
    EXPIRED = "expired"
    """The run did not start before its deadline, see `app.runs.expiry`."""
    NOTHING_TO_DO = "nothing_to_do"
    """Its target has raised `punctual.Skip`. Unlike other skipped runs, it was executed."""


class Trigger(StrEnum):
    """Why a run exists."""

    SCHEDULE = "schedule"
    MANUAL = "manual"
    BACKFILL = "backfill"


class IncidentKind(StrEnum):
    """The kinds of incidents."""

    FAILED = "failed"
    """A run failed and has no attempts left. Closed when a later run or a retry of the failed run succeeds."""
    LATE = "late"
    """A run did not start in time. Closed when a later run starts in time."""
    MISSED = "missed"
    """A slot was not fired, or its run expired. Closed when a later slot is fired in time and does not expire."""
    PAUSED = "paused"
    """Punctual paused the task, or has a problem itself. Closed when the task is resumed, or the problem ends."""


class IncidentSubject(StrEnum):
    """The subject of an incident. The API declares it as a text, so that a release can add one."""

    FAILED_RUN = "failed_run"
    FAILED_CALL = "failed_call"
    """A Celery call that a run has sent. A failed run is graver."""
    LATE_RUN = "late_run"
    HELD_RUN = "held_run"
    """A run was late because it waited for another run of its task."""
    SLOW_RUN = "slow_run"
    """A run exceeds `notify.slow_after`. That is graver than a late or held run."""
    MISSED_RUN = "missed_run"
    PAUSED_TASK = "paused_task"

    # The system's own problems. Their kind is `paused`, see `app.problems.incidents`.
    BACKUP = "backup"
    BROKER = "broker"
    BROKER_OF_WORKERS = "broker_of_workers"
    """Only the workers of some queues lack the broker. An outage for all processes is graver."""
    CLOCK = "clock"
    CONTACT = "contact"
    DISPUTED_CLOCK = "disputed_clock"
    DISK = "disk"
    DUPLICATE_MACHINE = "duplicate_machine"
    MACHINE = "machine"
    MODULE = "module"
    SOURCE = "source"
    SYSTEM_TASK = "system_task"
    """Punctual cannot fire a system task."""


DEFAULT_SUBJECTS = {
    IncidentKind.FAILED: IncidentSubject.FAILED_RUN,
    IncidentKind.LATE: IncidentSubject.LATE_RUN,
    IncidentKind.MISSED: IncidentSubject.MISSED_RUN,
    IncidentKind.PAUSED: IncidentSubject.PAUSED_TASK,
}

GRAVE_SUBJECTS = (IncidentSubject.FAILED_RUN, IncidentSubject.SLOW_RUN, IncidentSubject.BROKER)
"""The subjects that are notified even if the open incident of their kind has another one."""

TASK_SUBJECTS = (
    *DEFAULT_SUBJECTS.values(),
    IncidentSubject.FAILED_CALL,
    IncidentSubject.HELD_RUN,
    IncidentSubject.SLOW_RUN,
)

WITHOUT_TASK = tuple(each for each in IncidentSubject if each not in {*TASK_SUBJECTS, IncidentSubject.SYSTEM_TASK})
"""The subjects whose incidents have no task."""


def is_system_problem(subject: str) -> bool:
    """Return whether an incident is about Punctual itself, and not about a task of a user."""
    return subject not in TASK_SUBJECTS


class Resolution(StrEnum):
    """Why an incident was closed."""

    RECOVERED = "recovered"
    TASK_DELETED = "task_deleted"
    EXPIRED = "expired"
    """No slot of the task, or no delivery to the contact, is left that could show a recovery."""
    DISMISSED = "dismissed"
    """A person closed the incident."""


class Notified(StrEnum):
    """The last notification about an incident."""

    OPENED = "opened"
    CLOSED = "closed"
    NOTHING = "nothing"
    """No recipient was configured at its last problem. So no notification is sent when it closes either."""


class Overlap(StrEnum):
    """Whether a slot is fired while an earlier run of its task is open."""

    ALLOW = "allow"
    SKIP = "skip"
    """The slot is recorded as skipped."""
    QUEUE = "queue"
    """The new run is held until the earlier run has ended. Only one run is held; further slots are skipped.

    Under `Catchup.ALL`, every slot is held until the task has caught up.
    """
    CANCEL = "cancel"
    """The earlier run is cancelled. The new run is held until the earlier run has ended."""


class SentBy(StrEnum):
    """Who sends the Celery message of a run."""

    PUNCTUAL = "punctual"
    APP = "app"
    """A connected app, with the task's own `apply_async`, see `app.runs.apps.app_sending`."""


class Catchup(StrEnum):
    """Which missed slots are fired late: only the latest, all, or none."""

    LATEST = "latest"
    ALL = "all"
    NONE = "none"


WAITING = frozenset({RunState.PENDING, RunState.QUEUED, RunState.RETRYING})
"""States in which no worker has claimed the current attempt, so that a run can be cancelled without its worker."""

CLAIMABLE = frozenset({RunState.PENDING, RunState.QUEUED})
"""States in which a worker can claim a run.

PENDING is one of them, because a worker may receive the message before the broker's confirmation is recorded.
"""

OPEN = WAITING | {RunState.RUNNING}
"""States of runs that have not ended."""

UNSUCCESSFUL = frozenset({RunState.FAILED, RunState.CANCELLED, RunState.SKIPPED})
"""States of runs that ended without a success."""


class ShardState(StrEnum):
    """How far `punctual shards split` has come in a database."""

    SPLITTING = "splitting"
    """No process may use it."""
    CLEANING = "cleaning"
    """It is in use, but still has past runs of tasks that are now in other shards."""
    READY = "ready"
