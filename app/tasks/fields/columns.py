"""Translates the fields that clients send into the columns of a task."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any, cast
from uuid import UUID

from sqlalchemy.orm import Session, object_session

from app import errors, json_values, schedules, settings, shards
from app.access import actors
from app.arguments import placeholders
from app.dispatch import from_end, planning, positions
from app.enums import Catchup, ReportedRuns, TaskState
from app.messages import DEFAULT_QUEUE, SYSTEM_PREFIX, UPSTREAM_WAIT
from app.models import Task, TaskLike
from app.schemas import read_only
from app.schemas.task_policies import NOTIFY_DURATIONS, NotifySchema
from app.tasks.calendars import calendars
from app.tasks.fields import queues, sent_back
from app.tasks.timing import chains, manual, upcoming
from app.tasks.timing.one_time import is_one_time
from punctual import _time_limits, schedule_types
from punctual.text import wording

Fields = Mapping[str, Any]

DEFAULT_WINDOW = timedelta(days=1)
"""Default catch-up window of a recurring task. A one-time task has none: it runs however late it is."""

CALL_COLUMNS = ("name", "target", "args", "kwargs")

NOTIFY_DEFAULTS: Fields = NotifySchema().load({})

UNSTORED_DEFAULTS = (("runs", ReportedRuns.NONE.value), ("slow_after", None))
"""The parts of `notify` that are not stored or exported with these values, because indexes list the tasks with them."""


def new(session: Session, now: datetime, fields: Fields) -> Task:
    """Return the columns of a new task, including its first slot. May raise Invalid or Forbidden."""
    sent_back.check_new(session, fields)
    task = build(session, now, fields)
    calendars.attach(session, task)
    set_next_slot(task, now)
    return task


def table_row(values: Fields) -> dict[str, Any]:
    """Return the values of a new task for an INSERT."""
    return {name: value for name, value in values.items() if name != "calendar_days"}


def build(session: Session, now: datetime, fields: Fields) -> Task:
    """Return the columns of a new task without its first slot.

    The result is a plain object with the attributes of a `Task`, because an ORM row takes longer to create. Raise
    Invalid, or Forbidden if the actor could not see the task.
    """
    task_id = fields.get("id") or shards.new_task_id()  # only a deferred call brings its own
    actor = actors.current(session)
    columns = from_fields({"notify": None, **fields}, now) | actors.imposed_limit(session, fields.get("limit"))
    # 64 random bits, because 32 would collide among a hundred thousand unnamed tasks
    columns["name"] = columns.get("name") or f"{fields['target']}-{task_id.hex[:16]}"
    _check_name(columns)
    columns["queue"] = queues.choose(
        session, fields["target"], columns["queue"], is_given="queue" in fields, names_tasks="tasks" in fields["kwargs"]
    )
    columns["catchup_window"] = _window(columns["schedule"], columns.get("catchup_window"))
    values = SimpleNamespace(
        id=task_id,
        bucket=bucket(task_id),
        **{"default_timeout": None} | columns | target_options(session, columns),
        state=TaskState.ACTIVE,
        note=None,
        disabled_reason=None,
        is_also_paused=False,
        predecessor_id=None,
        inherited_timezone=None,
        resumes_at=None,
        **positions.START,
        created_at=now,
        created_by=actor.key if actor else None,
        updated_at=now,
        version=1,
        synced_version=0,
    )
    task = cast("Task", values)
    from_end.check(task)
    actors.require_visible(session, task)
    return task


def merge(task: Task, fields: Fields, now: datetime) -> dict[str, Any]:
    """Return the columns that change if a client sends `fields`. May raise Invalid.

    Policies, and a schedule of the same type, keep omitted parts. A default catch-up policy follows the schedule.
    """
    if "schedule" in fields:
        fields = {**fields, "schedule": schedules.with_stored_fields(fields["schedule"], task.schedule)}
    columns = from_fields(fields, now, task.notify)
    if columns.keys() & CALL_COLUMNS:
        _check_name({name: getattr(task, name) for name in CALL_COLUMNS} | columns)
    schedule = columns.get("schedule", task.schedule)
    if task.predecessor_id and not chains.keeps_link(task, schedule):
        columns |= {"predecessor_id": None, "inherited_timezone": None}
    keeps_window = is_one_time(schedule) == is_one_time(task.schedule)
    window = columns.get("catchup_window", task.catchup_window if keeps_window else None)
    overlap = columns.get("overlap", task.overlap)
    keeps_results = task.catchup_policy == Catchup.ALL and chains.is_follower(schedule)
    if task.catchup_policy == schedule_types.default_catchup(task.schedule, task.overlap) and not keeps_results:
        columns.setdefault("catchup_policy", schedule_types.default_catchup(schedule, overlap))
    queue = columns.get("queue", task.queue)
    # forms also send fields that a person has not changed
    target, is_given = columns.get("target", task.target), queue != task.queue
    if target != task.target and not is_given and settings.load().external_queue(target):
        queue = DEFAULT_QUEUE  # so that the route of the new target applies
    queue = queues.choose(object_session(task), target, queue, is_given=is_given)
    columns |= {"catchup_window": _window(schedule, window), "queue": queue}
    stored = {name: getattr(task, name) for name in ("target", "timeout", "max_attempts", "max_lost", "celery_retries")}
    return columns | target_options(cast("Session", object_session(task)), stored | columns)


def target_options(session: Session, columns: Fields) -> dict[str, Any]:
    """Return the columns that a task takes from its function: Celery's retries, and the timeout if it has none."""
    target = columns["target"]
    has_options = target not in _time_limits.WITHOUT_OPTIONS and not target.startswith(SYSTEM_PREFIX)
    is_external = columns["queue"] in settings.load().external_queues  # its app retries within one attempt
    may_retry = has_options and not is_external and columns["max_attempts"] == 1 and columns.get("max_lost") != 0
    options = {"celery_retries": may_retry and columns.get("celery_retries", True)}
    if columns.get("timeout") is None:
        rows = session.info.setdefault("targets", {})  # one query for all tasks of a bulk request
        if has_options and target not in rows:
            rows[target] = shards.find_targets(session, [target]).get(target)
        seconds = max(getattr(rows.get(target), "own_time_limit", None) or 0, _time_limits.DEFAULT_TIMEOUT)
        if target == UPSTREAM_WAIT and "tasks" in columns.get("kwargs", ()):
            seconds = _time_limits.WAIT_TIMEOUT  # `chains.link` knows the period, which may be shorter
        options["timeout"] = options["default_timeout"] = timedelta(seconds=seconds)
    return options


def _check_name(columns: Fields) -> None:
    try:
        placeholders.check_name(columns["name"] or "", columns["target"], columns["args"], columns["kwargs"])
    except ValueError as exc:
        raise errors.Invalid(errors={"name": [str(exc)]}) from exc


def bucket(task_id: UUID) -> int:
    """Return the bucket of a task. The low bits of its random id spread tasks evenly."""
    return task_id.int % settings.load().PUNCTUAL_BUCKETS


def set_next_slot(task: TaskLike, now: datetime, since: datetime | None = None) -> None:
    """Set the next slot after `now`, or after `since` from `start_of_unfired`. Raise Invalid if there is none."""
    slot = None
    if chains.is_follower(task.schedule):
        _check_follower(task, now)
    elif not schedule_types.of(task.schedule).has_slots:
        manual.check(task)
    else:
        slot = next(upcoming.slots(planning.timetable(task, now), since or now))
    if task.max_runs is not None and (task.run_count or 0) >= task.max_runs:
        problem = f"The task already has {wording.count(task.run_count, 'run')}. Use a higher number."
        raise errors.Invalid(errors={"max_runs": [problem]})
    if since and slot:  # the new jitter may be shorter and have passed: then the slot is due now, and not late
        slot = max(slot, upcoming.to_milliseconds(min(now, task.next_run_at or now)))
    positions.move_to(task, slot)
    if task.state == TaskState.COMPLETED:
        task.state = TaskState.ACTIVE


def _check_follower(task: TaskLike, now: datetime) -> None:
    if task.jitter:
        raise errors.Invalid(errors={"jitter": ["This task starts when its upstream task ends. Remove the jitter."]})
    if task.ends_at is not None and task.ends_at <= now:
        raise errors.Invalid(errors={"schedule": [upcoming.NO_SLOTS_ERROR]})


def _window(schedule: Fields, window: timedelta | None) -> timedelta | None:
    """Return the catch-up window of a task: the given one, or the default for its schedule."""
    return DEFAULT_WINDOW if window is None and not is_one_time(schedule) else window


def from_fields(fields: Fields, now: datetime, stored_notify: Fields | None = None) -> dict[str, Any]:
    """Translate the fields of the API into columns."""
    nested = {"id", "catchup", "retry", "schedule", read_only.KEY}
    columns = {name: value for name, value in fields.items() if name not in nested}
    if "schedule" in fields:
        columns["schedule"] = schedules.dump(upcoming.parse(fields["schedule"], now))
    if fields.get("notify") is not None:
        columns["notify"] = {**NOTIFY_DEFAULTS, **(stored_notify or {}), **fields["notify"]}
        for name in NOTIFY_DURATIONS:
            if fields["notify"].get(name) is not None:
                columns["notify"][name] = json_values.seconds_number(fields["notify"][name])
    columns |= {f"catchup_{name}": value for name, value in fields.get("catchup", {}).items()}
    retry = dict(fields.get("retry", {}))
    if "jitter" in retry:
        columns["backoff_jitter"] = retry.pop("jitter")
    return with_short_notify(columns | retry)


def with_short_notify(fields: Fields) -> dict[str, Any]:
    """Remove UNSTORED_DEFAULTS from `notify`."""
    if not fields.get("notify"):
        return dict(fields)
    return {**fields, "notify": dict(part for part in fields["notify"].items() if part not in UNSTORED_DEFAULTS)}
