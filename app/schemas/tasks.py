"""Schemas of tasks. Their descriptions also become the reference of the manual and the help of the command line."""

import json
from datetime import timedelta
from typing import Any

import marshmallow as ma
from marshmallow import fields

from app import models, queries, schedules, settings
from app.enums import DisabledReason, Health, Overlap, SentBy, TaskState
from app.schemas import meanings, message_headers, read_only
from app.schemas.fields import (
    Choice,
    Integer,
    JsonArray,
    JsonObject,
    Seconds,
    ShortDict,
    Text,
    Time,
    VisibleText,
)
from app.schemas.obstacles import ObstacleSchema
from app.schemas.schema import Fields, RowSchema, Schema
from app.schemas.skips import SkippedSlotSchema, coming_skips
from app.schemas.task_policies import DAY, YEAR, CatchupSchema, NotifySchema, RetrySchema
from punctual import schedule_types

MAX_ARGUMENTS = 32 * 1024
"""Bytes of args and kwargs together, as JSON."""

MAX_SCHEDULE = 4 * 1024
"""Bytes of a schedule, as JSON."""

MAX_LABELS = 32
MAX_COUNT = 2**31 - 1
VISIBLE = r"[\s\S]*\S[\s\S]*"
VISIBLE_RULE = "Must contain a visible character."
NAME = r"(?!punctual\.)[\s\S]*\S[\s\S]*"
NAME_RULE = "Must contain a visible character, and must not begin with `punctual.`, which is reserved for system tasks."
QUEUE = settings.QUEUE_NAME
QUEUE_RULE = (
    "Must be 1 to 64 of the characters A-Z, a-z, 0-9, _ . and -,"
    " and must not begin with amq., punctual, unacked or _kombu, which are reserved."
)
LIMIT = r"(?!punctual\.)[A-Za-z0-9][A-Za-z0-9_.\-]{0,63}"
LIMIT_RULE = (
    "Must be 1 to 64 of the characters A-Z, a-z, 0-9, _ . and -, must begin with a letter or digit,"
    " and must not begin with punctual., which is reserved."
)
LABEL_KEY = r"[^:]{1,63}"
LABEL_KEY_RULE = "Must be 1 to 63 characters without a colon."


def check_labels(labels: Fields) -> None:
    """Raise ValidationError if there are too many labels."""
    if len(labels) > MAX_LABELS:
        raise ma.ValidationError(f"Must have {MAX_LABELS} labels at most.")


def _size(value: Any) -> int:
    try:
        return len(json.dumps(value, ensure_ascii=False, default=str).encode(errors="replace"))
    except RecursionError:  # the field names the limit of the depth
        return 0


class SizedSchema(RowSchema):
    """Limits the size of the fields that take any JSON, before their content is read."""

    @ma.pre_load
    def _check_size(self, data: Any, **_: Any) -> Any:
        if not isinstance(data, dict):
            return data
        arguments = {name: data[name] for name in ("args", "kwargs") if data.get(name)}
        if _size([*arguments.values()]) > MAX_ARGUMENTS:
            raise ma.ValidationError(
                f"args and kwargs together must be {MAX_ARGUMENTS} bytes of JSON at most.", [*arguments][-1]
            )
        if _size(data.get("schedule")) > MAX_SCHEDULE:
            raise ma.ValidationError(f"Must be {MAX_SCHEDULE} bytes of JSON at most.", "schedule")
        return data


_CATCHUP: Fields = CatchupSchema().load({})
_RETRY: Fields = RetrySchema().load({})
"""Loaded once, because creating a schema takes longer than everything else that a request does with a task."""

NESTED_COLUMNS = {
    "catchup": {part: f"catchup_{part}" for part in CatchupSchema().fields},
    "retry": {part: part for part in RetrySchema().fields} | {"jitter": "backoff_jitter"},
}
"""The objects of a task that have a column for each part, with the names of these columns."""


class TaskSchema(SizedSchema):
    """A task."""

    id = fields.UUID(dump_only=True, metadata={"description": "The ID of the task."})
    name = VisibleText(
        200,
        pattern=NAME,
        allow_none=True,
        load_default=None,
        error_messages={"pattern": NAME_RULE},
        metadata={
            "description": "A name that no other active or paused task has. Commands accept it instead of the ID. By "
            "default, it is generated from the target and the ID."
        },
    )
    description = Text(
        0,
        2000,
        load_default="",
        metadata={"description": "Free text, such as a link to a runbook. The web UI and notifications show it."},
    )
    labels = ShortDict(
        keys=Text(pattern=LABEL_KEY, error_messages={"pattern": LABEL_KEY_RULE}),
        values=Text(0, 255),
        load_default=dict,
        validate=check_labels,
        error_messages={"invalid": "Must be an object."},
        metadata={
            "description": "Up to 32 key-value pairs. Lists, bulk actions and restricted keys select tasks by label.",
            "default": {},
            "maxProperties": MAX_LABELS,
        },
    )
    target = VisibleText(
        255,
        required=True,
        metadata={
            "description": "The name of the function to call, such as `http.request` or the name of a Celery task.",
            "example": "http.request",
        },
    )
    args = JsonArray(load_default=list, metadata={"description": "Positional arguments for the target.", "default": []})
    kwargs = JsonObject(
        load_default=dict,
        metadata={
            "description": "Keyword arguments for the target. Together with `args`, they may have 32 KiB of JSON.",
            "default": {},
        },
    )
    queue = Text(
        pattern=QUEUE,
        load_default="default",
        error_messages={"pattern": QUEUE_RULE},
        metadata={
            "description": "The queue for the runs. A worker must read it. For a target of another app, the default"
            " is that app's queue."
        },
    )
    priority = Integer(
        0,
        9,
        load_default=5,
        metadata={
            "description": "In a backlog, runs with higher numbers start first; 9 is the highest. In the queue of"
            " another Celery app, its broker decides the order."
        },
    )
    schedule = JsonObject(
        required=True,
        metadata={
            "description": "When the task is due: now, once, at an interval, by a cron expression, by a recurrence "
            "rule, after another task, or only manually.",
            "allOf": [{"$ref": "#/components/schemas/Schedule"}],
        },
    )
    starts_at = Time(
        allow_none=True, load_default=None, metadata={"description": "No run is scheduled before this time."}
    )
    ends_at = Time(
        allow_none=True,
        load_default=None,
        metadata={"description": "No run is scheduled after this time. The task is then completed."},
    )
    max_runs = Integer(
        1,
        MAX_COUNT,
        allow_none=True,
        load_default=None,
        metadata={"description": "Complete the task after this many scheduled runs."},
    )
    jitter = Seconds(
        0,
        schedules.MAX_JITTER // timedelta(seconds=1),
        load_default=timedelta(0),
        metadata={"description": "Delay each run by up to this time, to spread tasks that are due together."},
    )
    overlap = Choice(
        Overlap,
        load_default=str(Overlap.SKIP),
        metadata={
            "description": "What happens if a run is due while an earlier run of the task has not finished.",
            meanings.KEY: meanings.OVERLAP,
        },
    )
    catchup = fields.Nested(
        CatchupSchema,
        load_default=lambda: dict(_CATCHUP),
        metadata={"description": "What happens to missed runs, for example after downtime."},
    )
    retry = fields.Nested(
        RetrySchema, load_default=lambda: dict(_RETRY), metadata={"description": "How failed attempts are retried."}
    )
    timeout = Seconds(
        1,
        DAY,
        metadata={
            "description": "Punctual stops an attempt after this time, and the attempt fails. A new task has 300 s,"
            " or its function's `soft_time_limit` or `time_limit` if that is longer."
        },
    )
    expires = Seconds(
        1,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Skip a run that has not started this long after its scheduled time. Without it, a run "
            "starts however late it is."
        },
    )
    message_headers = fields.Dict(
        load_default=dict,
        validate=message_headers.check,
        error_messages={"invalid": "Must be an object."},
        metadata={
            "default": {},
            "description": "Headers of the task's Celery message, such as the name of a tenant: up to 8 KiB of JSON."
            " Secrets are masked, as in arguments.",
        },
    )
    message_priority = Integer(
        0,
        255,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "For a task of another Celery app: the `priority` that you would give to `apply_async`. On"
            " Redis 0 is the highest, on RabbitMQ the lowest. Without it, the task's `priority` applies on RabbitMQ."
        },
    )
    sent_by = Choice(
        SentBy,
        load_default=str(SentBy.PUNCTUAL),
        metadata={"description": "Who sends the Celery message of each run.", meanings.KEY: meanings.SENT_BY},
    )
    pause_after_failures = Integer(
        1,
        1000,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Pause the task after this many failed runs in a row. Changing or resuming the task resets"
            " the count."
        },
    )
    notify = fields.Nested(
        NotifySchema,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Which incidents are notified, and to whom. null, or an object without a contact, uses the"
            " contacts from the settings.",
        },
    )
    limit = Text(
        pattern=LIMIT,
        allow_none=True,
        load_default=None,
        error_messages={"pattern": LIMIT_RULE},
        metadata={"description": "The name of a concurrency or rate limit for the task's runs."},
    )
    state = Choice(
        TaskState,
        dump_only=True,
        metadata={"description": "Whether the task is being scheduled.", meanings.KEY: meanings.TASK_STATE},
    )
    note = fields.String(dump_only=True, allow_none=True, metadata={"description": "Why the task is paused."})
    disabled_reason = Choice(
        DisabledReason,
        dump_only=True,
        allow_none=True,
        metadata={
            "description": "Why the task is disabled. Its `state` is then `paused`.",
            meanings.KEY: meanings.DISABLED_REASON,
        },
    )
    is_also_paused = fields.Boolean(dump_only=True, metadata={"description": "Both disabled and paused."})
    resumes_at = Time(
        dump_only=True, allow_none=True, metadata={"description": "When the paused task resumes automatically."}
    )
    skips = fields.List(
        fields.Nested(SkippedSlotSchema),
        dump_only=True,
        metadata={"description": "The upcoming runs that somebody has skipped."},
    )
    next_run_at = Time(
        dump_only=True,
        allow_none=True,
        metadata={
            "description": "The next scheduled time, even if it is skipped. null if none is left, and for a "
            "downstream task."
        },
    )
    last_run_at = Time(
        dump_only=True,
        allow_none=True,
        metadata={"description": "The latest scheduled time that was fired. Manual runs do not change it."},
    )
    created_at = Time(dump_only=True, metadata={"description": "When the task was created."})
    updated_at = Time(dump_only=True, metadata={"description": "When the task was last changed."})
    version = fields.Integer(
        dump_only=True,
        metadata={"description": "Grows with each change. It is also the `ETag`, for changes with `If-Match`."},
    )

    @ma.pre_load
    def _drop_read_only(self, data: Any, **_: Any) -> Any:
        return read_only.drop(data, self, TaskSchema)

    @ma.post_load(pass_original=True)
    def _keep_read_only(self, data: Fields, sent: Fields, **_: Any) -> Fields:
        if kept := {name: sent[name] for name in sent.keys() - data.keys()}:
            data[read_only.KEY] = kept
        return data

    @ma.post_load
    def _add_catchup_policy(self, data: Fields, **_: Any) -> Fields:
        if not self.partial:
            policy = schedule_types.default_catchup(data["schedule"], data["overlap"])
            data["catchup"] = {"policy": policy} | data["catchup"]
        return data

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_bounds(self, data: Fields, **_: Any) -> None:
        starts, ends = data.get("starts_at"), data.get("ends_at")
        if starts and ends and ends <= starts:
            raise ma.ValidationError("Must be later than starts_at.", "ends_at")

    @ma.pre_dump
    def _nest(self, task: models.Task, **_: Any) -> Fields:
        return self._row(task)

    def _row(self, task: models.Task) -> Fields:
        computed_fields = {"catchup", "retry", "health", "target_available", "warnings"}
        row = {name: getattr(task, name) for name in self.fields if name not in computed_fields}
        for name, columns in NESTED_COLUMNS.items():
            row[name] = {part: getattr(task, column) for part, column in columns.items()}
        row["skips"] = coming_skips(task)
        return row


class TaskChangeSchema(TaskSchema):
    """A change to a task. Absent fields stay as they are."""

    name = VisibleText(
        200,
        pattern=NAME,
        error_messages={"pattern": NAME_RULE},
        metadata={"description": "A name that no other active or paused task has."},
    )

    def __init__(self, **options: Any) -> None:
        super().__init__(partial=True, **options)

    def on_bind_field(self, _name: str, field_obj: fields.Field[Any]) -> None:
        """Remove the defaults, also from the API's documentation, because an absent field means no change."""
        # a new dict, because all schemas share the metadata of a field
        field_obj.metadata = {key: value for key, value in field_obj.metadata.items() if key != "default"}
        field_obj.load_default = ma.missing


class TaskErrorSchema(Schema):
    """The error of a run, without its traceback."""

    type = fields.String(metadata={"description": "The class of the exception."})
    message = fields.String(metadata={"description": "The text of the exception."})


class TaskHealthSchema(Schema):
    """Whether a task works."""

    status = Choice(Health, metadata={"description": "Whether the task works.", meanings.KEY: meanings.HEALTH})
    obstacles = fields.List(
        fields.Nested(ObstacleSchema),
        metadata={"description": "The known reasons why its next run cannot succeed. They do not affect `status`."},
    )
    since = Time(allow_none=True, metadata={"description": "When its failures or delays began."})
    failures = fields.Integer(
        metadata={"description": "Number of failures since then, including those of retried runs."}
    )
    last_success_at = Time(allow_none=True, metadata={"description": "When a run last succeeded."})
    run_id = fields.UUID(allow_none=True, metadata={"description": "The last failed run, while the task is failing."})
    error = fields.Nested(
        TaskErrorSchema,
        allow_none=True,
        metadata={"description": "The error of the last failed run, while the task is failing."},
    )
    running_id = fields.UUID(allow_none=True, metadata={"description": "The run that has been running the longest."})
    running_since = Time(allow_none=True, metadata={"description": "When the current attempt of that run started."})


class ListedTaskSchema(TaskSchema):
    """A task with its health."""

    health = fields.Nested(
        TaskHealthSchema,
        dump_only=True,
        allow_none=True,
        metadata={"description": "Whether the task works, and since when it has a problem."},
    )

    @ma.pre_dump
    def _nest(self, listed: queries.ListedTask, **_: Any) -> Fields:
        return self._row(listed.task) | {"health": listed.health}


class TaskDetailSchema(ListedTaskSchema):
    """A task with its health, and whether its target is available."""

    target_available = fields.Boolean(
        dump_only=True,
        allow_none=True,
        metadata={
            "description": "Whether a live worker has the target; if not, runs wait. null if the target belongs to "
            "another app."
        },
    )

    @ma.pre_dump
    def _nest(self, detail: queries.TaskDetail, **_: Any) -> Fields:
        return self._row(detail.task) | {"health": detail.health, "target_available": detail.target_available}
