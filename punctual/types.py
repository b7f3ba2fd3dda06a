"""The JSON objects of the REST API. Times are RFC 3339 texts in UTC, durations are seconds."""

from typing import Any, Literal, NotRequired, TypedDict

Json = dict[str, Any]
"""Any JSON object."""

TaskState = Literal["active", "paused", "completed", "deleted"]
RunState = Literal["pending", "queued", "running", "retrying", "succeeded", "failed", "cancelled", "skipped"]


class Obstacle(TypedDict):
    """A known reason why runs cannot succeed."""

    kind: str
    message: str
    remedy: str


class TaskHealth(TypedDict):
    """Whether a task works."""

    status: Literal["failing", "late", "healthy", "paused", "finished"]
    obstacles: list[Obstacle]
    since: str | None
    failures: int
    last_success_at: str | None
    run_id: str | None
    error: dict[str, Any] | None
    running_id: str | None
    running_since: str | None


class Task(TypedDict):
    """A task."""

    id: str
    name: str | None
    description: str
    labels: dict[str, str]
    target: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue: str
    priority: int
    schedule: dict[str, Any]
    starts_at: str | None
    ends_at: str | None
    max_runs: int | None
    jitter: float
    overlap: Literal["skip", "allow", "queue", "cancel"]
    catchup: dict[str, Any]
    retry: dict[str, Any]
    timeout: float
    expires: float | None
    message_headers: dict[str, Any]
    message_priority: int | None
    sent_by: Literal["punctual", "app"]
    pause_after_failures: int | None
    notify: dict[str, Any] | None
    limit: str | None
    state: TaskState
    note: str | None
    disabled_reason: NotRequired[str | None]
    is_also_paused: NotRequired[bool]
    resumes_at: str | None
    skips: list[dict[str, str]]
    next_run_at: str | None
    last_run_at: str | None
    created_at: str
    updated_at: str
    version: int
    health: NotRequired[TaskHealth | None]
    """Only `get_task` and `tasks` return it."""


class Run(TypedDict):
    """A run. Only `get_run` and `wait_for_run` return the fields from `attempts` to `kwargs`."""

    id: str
    task_id: str
    task_name: str
    target: str
    queue: str
    trigger: Literal["schedule", "manual", "backfill"]
    scheduled_for: str
    planned_for: str
    caused_by: str | None
    repeat_of: str | None
    started_by: str | None
    skipped_by: str | None
    missed: int
    state: RunState
    reason: str | None
    waits_for: Literal["run", "limit", "resume"] | None
    limit: str | None
    limited_ms: float | None
    attempt: int
    worker: str | None
    fired_at: str
    published_at: str | None
    started_at: str | None
    finished_at: str | None
    retry_at: str | None
    expires_at: str | None
    lateness_ms: float | None
    result: Any
    error: dict[str, Any] | None
    attempts: NotRequired[list[dict[str, Any]]]
    progress: NotRequired[dict[str, Any] | None]
    output: NotRequired[str]
    """The end of its output."""
    remarks: NotRequired[list[str]]
    """Punctual's own lines about its latest attempt, which are no part of the output. Absent without any."""
    args: NotRequired[list[Any]]
    kwargs: NotRequired[dict[str, Any]]
    """Both are absent unless the run was started by hand with arguments."""
    warnings: NotRequired[list[str]]
    """Probable mistakes in these arguments, and waits to retry. Only `run_task` and `retry_run` return them."""
    downstream_tasks: NotRequired[list[str]]
    """The names of the tasks that follow if it succeeds. Only `run_task` and `retry_run` return them."""


class Delivery(TypedDict):
    """One notification to one contact."""

    run_id: str
    contact: str
    type: str
    created_at: str
    state: str
    error: str | None


class ChangedTasks(TypedDict):
    """The result of a bulk action on tasks. If `more` is true, repeat the call for the rest."""

    tasks: int
    more: bool
    total: NotRequired[int]
    """Only for a dry run: the number of tasks, including the rest."""
    items: NotRequired[list[dict[str, Any]]]
    """Only for a dry run: `id`, `name` and `note` of each task."""
    warnings: NotRequired[list[str]]
    """Only after resuming or deleting: the reasons why some tasks may not work."""


class ChangedRuns(TypedDict):
    """The result of a bulk action on runs. If `more` is true, repeat the call for the rest."""

    runs: int
    more: bool
    items: NotRequired[list[dict[str, Any]]]
    """Only for a dry run: `id`, `task_id`, `task_name` and `scheduled_for` of each run."""
    repeated: NotRequired[int]
    """Only for the dry run of a retry: how many of the runs were already repeated with other arguments."""
    warnings: NotRequired[list[str]]
    """Only for a retry: the waits that have timed out for these runs."""


class Imported(TypedDict):
    """The result of an import. `updated` has the old and new value of each changed field."""

    created: list[str]
    updated: list[dict[str, Any]]
    unchanged: list[str]
    deleted: list[str]
