"""Schemas of tasks, and of the requests to pause, resume, run or backfill one."""

import json
from datetime import timedelta
from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app import models, queries, schedules, settings
from app.enums import Catchup, Health, IncidentKind, Overlap, TaskState
from app.outgoing import safe_http
from app.schemas.fields import (
    Boolean,
    Choice,
    Integer,
    JsonArray,
    JsonObject,
    Seconds,
    ShortDict,
    ShortList,
    Text,
    Time,
    VisibleText,
)
from app.schemas.schema import Fields, RowSchema, Schema

MAX_ARGUMENTS = 32 * 1024
"""Bytes of args and kwargs together, as JSON."""

MAX_SCHEDULE = 4 * 1024
"""Bytes of a schedule, as JSON."""

MAX_LABELS = 32
MAX_COUNT = 2**31 - 1
MAX_ADDRESSES = 10
DAY = 86_400
YEAR = 366 * DAY
VISIBLE = r"[\s\S]*\S[\s\S]*"
VISIBLE_RULE = "Must contain a visible character."
NAME = r"(?!punctual\.)[\s\S]*\S[\s\S]*"
NAME_RULE = "Must contain a visible character, and must not begin with `punctual.`, which is reserved for system tasks."
QUEUE = r"(?!amq\.|punctual|unacked|_kombu)(?:[A-Za-z0-9_.\-]{1,64}|app:default)"
QUEUE_RULE = (
    "Must be 1 to 64 of the characters A-Z, a-z, 0-9, _ . and -,"
    " and must not begin with amq., punctual, unacked or _kombu, which are reserved."
)
LIMIT = r"(?!punctual\.)[A-Za-z0-9][A-Za-z0-9_.\-]{0,63}"
LIMIT_RULE = (
    "Must be 1 to 64 of the characters A-Z, a-z, 0-9, _ . and -, must begin with a letter or digit,"
    " and must not begin with punctual., which is reserved."
)
WEBHOOK = r"https?://(?![^/?#]*@)[!-~]+"
WEBHOOK_RULE = "Must be an address that begins with http:// or https://, without spaces and without a password."
ADDRESS = rf"(?!.*=\?){settings.EMAIL_PATTERN.pattern}"  # text after "=?" would be decoded to another address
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


class CatchupSchema(RowSchema):
    """What happens to slots that were missed."""

    policy = Choice(Catchup, load_default=str(Catchup.LATEST))
    window = Seconds(
        0,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={"description": "How far back, in seconds; null is the default for the kind of schedule."},
    )


class RetrySchema(RowSchema):
    """How failed attempts are retried."""

    max_attempts = Integer(1, 100, load_default=1)
    max_lost = Integer(
        0,
        100,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Attempts lost in a crash that do not count toward max_attempts. null means 2, but 0 for"
            " your own targets with batchable=False and for apps that are not connected."
        },
    )
    backoff = Seconds(0, DAY, load_default=timedelta(seconds=5))
    backoff_max = Seconds(0, DAY, load_default=timedelta(seconds=600))
    jitter = Boolean(load_default=True)


class NotifySchema(RowSchema):
    """Which incidents of a task are notified, and to whom.

    Without a channel, webhook or address, the default contacts are notified. An empty `on` disables notifications.
    """

    on = ShortList(
        Choice(IncidentKind),
        load_default=lambda: [str(kind) for kind in IncidentKind],
        validate=validate.Length(max=len(IncidentKind)),
        error_messages={"invalid": "Must be an array."},
        metadata={"default": [str(kind) for kind in IncidentKind], "uniqueItems": True},
    )
    webhook = Text(
        0, 2000, pattern=WEBHOOK, allow_none=True, load_default=None, error_messages={"pattern": WEBHOOK_RULE}
    )
    email = ShortList(
        Text(pattern=ADDRESS, error_messages={"pattern": "Must be an address such as ops@example.com."}),
        load_default=list,
        validate=validate.Length(max=MAX_ADDRESSES),
        error_messages={"invalid": "Must be an array."},
        metadata={"default": [], "uniqueItems": True},
    )
    channels = ShortList(
        Text(
            pattern=settings.CHANNEL_PATTERN.pattern,
            error_messages={"pattern": "Must be a channel's name in lower-case letters, digits and _, not its URL."},
        ),
        load_default=list,
        validate=validate.Length(max=MAX_ADDRESSES),
        error_messages={"invalid": "Must be an array."},
        metadata={"default": [], "uniqueItems": True, "description": "Names from `GET /notifications`."},
    )

    @ma.pre_dump
    def _add_channels(self, notify: Fields, **_: Any) -> Fields:
        return {"channels": [], **notify}  # earlier releases stored none

    @ma.validates("on", "email", "channels")
    def _check_duplicates(self, value: list[str], **_: Any) -> None:
        if len({*value}) < len(value):
            raise ma.ValidationError("Must not contain duplicates.")

    @ma.validates("webhook")
    def _check_webhook(self, value: str | None, **_: Any) -> None:
        """Refuse an address that `app.outgoing.safe_http` would refuse at each delivery."""
        if value is None:
            return
        try:
            host = safe_http.parse(value).host
        except safe_http.UrlRefused as exc:
            raise ma.ValidationError("Must have a host, and any port must be from 1 to 65535.") from exc
        if settings.load().PUNCTUAL_HTTP_ALLOW_PRIVATE:
            return
        try:
            safe_http.check_host(host)
        except safe_http.AddressRefused as exc:
            raise ma.ValidationError(
                f"Must lead to a public address, which {host} is not. To allow private addresses, set"
                " PUNCTUAL_HTTP_ALLOW_PRIVATE for all processes."
            ) from exc

    @ma.validates("email")
    def _check_mails(self, value: list[str], **_: Any) -> None:
        # web processes do not know PUNCTUAL_SMTP_URL, because it contains a password
        if value and not settings.load().PUNCTUAL_MAIL_FROM:
            raise ma.ValidationError("Mails are not configured. Set PUNCTUAL_MAIL_FROM and PUNCTUAL_SMTP_URL first.")


_CATCHUP: Fields = CatchupSchema().load({})
_RETRY: Fields = RetrySchema().load({})
"""Loaded once, because creating a schema takes longer than everything else that a request does with a task."""


class TaskSchema(SizedSchema):
    """A task."""

    id = fields.UUID(dump_only=True)
    name = VisibleText(200, pattern=NAME, allow_none=True, load_default=None, error_messages={"pattern": NAME_RULE})
    description = Text(0, 2000, load_default="")
    labels = ShortDict(
        keys=Text(pattern=LABEL_KEY, error_messages={"pattern": LABEL_KEY_RULE}),
        values=Text(0, 255),
        load_default=dict,
        validate=check_labels,
        error_messages={"invalid": "Must be an object."},
        metadata={"default": {}, "maxProperties": MAX_LABELS},
    )
    target = VisibleText(255, required=True, metadata={"example": "http.request"})
    args = JsonArray(load_default=list, metadata={"default": []})
    kwargs = JsonObject(load_default=dict, metadata={"default": {}})
    queue = Text(pattern=QUEUE, load_default="default", error_messages={"pattern": QUEUE_RULE})
    priority = Integer(0, 9, load_default=5)
    schedule = JsonObject(required=True, metadata={"allOf": [{"$ref": "#/components/schemas/Schedule"}]})
    starts_at = Time(allow_none=True, load_default=None)
    ends_at = Time(allow_none=True, load_default=None)
    max_runs = Integer(1, MAX_COUNT, allow_none=True, load_default=None)
    jitter = Seconds(0, schedules.MAX_JITTER // timedelta(seconds=1), load_default=timedelta(0))
    overlap = Choice(Overlap, load_default=str(Overlap.SKIP))
    catchup = fields.Nested(CatchupSchema, load_default=lambda: dict(_CATCHUP))
    retry = fields.Nested(RetrySchema, load_default=lambda: dict(_RETRY))
    timeout = Seconds(1, DAY, load_default=timedelta(seconds=300))
    expires = Seconds(
        1,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={"description": "Seconds after the slot in which an attempt may start; null: at any time."},
    )
    pause_after_failures = Integer(
        1,
        1000,
        allow_none=True,
        load_default=None,
        metadata={"description": "Pause the task after this many failed runs in a row; null: never."},
    )
    notify = fields.Nested(
        NotifySchema,
        allow_none=True,
        load_default=None,
        metadata={"description": "Which incidents are notified, and to whom; null: as in the settings."},
    )
    limit = Text(
        pattern=LIMIT,
        allow_none=True,
        load_default=None,
        error_messages={"pattern": LIMIT_RULE},
        metadata={"description": "The limit for its runs, see `GET /limits`; null: none."},
    )
    state = Choice(TaskState, dump_only=True)
    note = fields.String(dump_only=True, allow_none=True)
    next_run_at = Time(dump_only=True, allow_none=True)
    last_run_at = Time(dump_only=True, allow_none=True)
    created_at = Time(dump_only=True)
    updated_at = Time(dump_only=True)
    version = fields.Integer(dump_only=True)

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
        column_values = {name: getattr(task, name) for name in self.fields if name not in computed_fields}
        catchup = {"policy": task.catchup_policy, "window": task.catchup_window}
        retry = {
            "max_attempts": task.max_attempts,
            "max_lost": task.max_lost,
            "backoff": task.backoff,
            "backoff_max": task.backoff_max,
            "jitter": task.backoff_jitter,
        }
        return column_values | {"catchup": catchup, "retry": retry}


class TaskChangeSchema(TaskSchema):
    """A change to a task. Absent fields stay as they are."""

    name = VisibleText(200, pattern=NAME, error_messages={"pattern": NAME_RULE})

    def __init__(self, **options: Any) -> None:
        super().__init__(partial=True, **options)

    def on_bind_field(self, _name: str, field_obj: fields.Field[Any]) -> None:
        """Remove the defaults, also from the API's documentation, because an absent field means no change."""
        # a new dict, because all schemas share the metadata of a field
        field_obj.metadata = {key: value for key, value in field_obj.metadata.items() if key != "default"}
        field_obj.load_default = ma.missing


class TaskErrorSchema(Schema):
    """The error of a run, without its traceback."""

    type = fields.String()
    message = fields.String()


class TaskHealthSchema(Schema):
    """Whether a task works."""

    status = Choice(Health)
    since = Time(allow_none=True, metadata={"description": "When its failures or delays began."})
    failures = fields.Integer(
        metadata={"description": "Number of failures since then, including those of retried runs."}
    )
    last_success_at = Time(allow_none=True)
    run_id = fields.UUID(allow_none=True, metadata={"description": "The last failed run, while the task is failing."})
    error = fields.Nested(TaskErrorSchema, allow_none=True)


class ListedTaskSchema(TaskSchema):
    """A task with its health."""

    health = fields.Nested(TaskHealthSchema, dump_only=True, allow_none=True)

    @ma.pre_dump
    def _nest(self, listed: queries.ListedTask, **_: Any) -> Fields:
        return self._row(listed.task) | {"health": listed.health}


class TaskDetailSchema(ListedTaskSchema):
    """A task with its health, and whether its target is available."""

    target_available = fields.Boolean(
        dump_only=True,
        allow_none=True,
        metadata={
            "description": "Whether a live worker offers the target now; if not, runs wait. "
            "null if the target belongs to another app."
        },
    )

    @ma.pre_dump
    def _nest(self, detail: queries.TaskDetail, **_: Any) -> Fields:
        return self._row(detail.task) | {"health": detail.health, "target_available": detail.target_available}


class PauseSchema(Schema):
    """A request to pause a task."""

    empty_body = True
    note = Text(0, 1000, allow_none=True, metadata={"description": "If it is absent, a paused task keeps its note."})


class ResumeSchema(Schema):
    """A request to resume a task."""

    empty_body = True
    since = Choice(
        ("now", "last"),
        data_key="from",
        load_default="now",
        metadata={"description": "`last`: `catchup` also applies to the slots during the pause."},
    )


class RunNowSchema(SizedSchema):
    """A request for a run. Arguments that are null or absent are those of the task."""

    empty_body = True
    args = JsonArray(allow_none=True, load_default=None)
    kwargs = JsonObject(allow_none=True, load_default=None)


class BackfillSchema(Schema):
    """A request for runs for past slots, from `since` to `until` inclusive."""

    since = Time(required=True)
    until = Time(required=True)

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_order(self, data: Fields, **_: Any) -> None:
        if data["until"] < data["since"]:
            raise ma.ValidationError("Must not be before since.", "until")
