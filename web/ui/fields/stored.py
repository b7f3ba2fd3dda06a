"""Fills the task form with the values of a stored task."""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from app.json_values import seconds_number
from app.messages import UPSTREAM_WAIT
from app.models import Task
from app.schedules import timezones
from app.schemas.signatures import Parameter
from punctual import schedule_types
from web.ui import form_values, rendering
from web.ui.fields import argument_types, calls, notifications, periods, pickers, plain, target_parameters, wording
from web.ui.fields.forms import TaskForm
from web.ui.fields.inputs import UNITS
from web.ui.form_values import number_text


def from_task(task: Task, parameters: Sequence[Parameter]) -> TaskForm:
    """Return a form with the values of a task."""
    zone = task.inherited_timezone or task.schedule.get("timezone") or rendering.zone().key
    zone = zone if zone in timezones.names() else "UTC"  # the time zone may no longer exist
    data: dict[str, Any] = {
        "labels": "\n".join(f"{key}: {value}" for key, value in task.labels.items()),
        "message_headers": json.dumps(task.message_headers, ensure_ascii=False) if task.message_headers else "",
        "starts_at": form_values.format_local_time(task.starts_at, zone),
        **periods.format_end(task.ends_at, zone),
        "version": number_text(task.version),
    }
    data |= _schedule_values(task.schedule, zone) | _plain_values(task) | notifications.texts_of(task.notify)
    form = from_call(task.target, task.args, task.kwargs, parameters, data)
    if task.catchup_policy == schedule_types.default_catchup(task.schedule, task.overlap):
        form.catchup_policy.data = ""
    if task.celery_retries:
        form.max_attempts.data = ""
    if form.card == "wait":
        form.wait_limit.data = number_text(seconds_number(task.timeout))
        form.timeout.data = ""
    elif form.card != "celery":
        form.timeout.data = number_text(seconds_number(wording.time_limit(task)))
    form.task = task
    return form


def from_call(
    target: str,
    args: list[Any],
    kwargs: Mapping[str, Any],
    parameters: Sequence[Parameter],
    settings: Mapping[str, Any] | None = None,
) -> TaskForm:
    """Return a form with the values of a call. `settings` has the data of its other fields."""
    types = {each["name"]: argument_types.of_parameter(each) for each in parameters}
    own_field_texts = {name: types[name].format(value) for name, value in kwargs.items() if name in types}
    others = {name: value for name, value in kwargs.items() if not own_field_texts.get(name)}
    data = {
        **(settings or {}),
        "target": target,
        "args": json.dumps(args) if args else "",
        "kwargs": json.dumps(others, indent=2, ensure_ascii=False) if others else "",
    }
    is_own_target = target == UPSTREAM_WAIT and not target_parameters.is_wait(parameters)
    if not is_own_target and (texts := calls.texts_of(target, args, kwargs)):
        data |= texts | {"target": "", "kwargs": ""}
    if data.get("what") == "function":
        data["runs_in"] = "project"
    form = TaskForm(formdata=None, data=data)  # without `formdata`, it would read the current request
    form.parameters = parameters
    form.typed_arguments = {form.argument_field(name): text for name, text in own_field_texts.items()}
    return form


def _schedule_values(schedule: Mapping[str, Any], zone: str) -> dict[str, Any]:
    unit, every = _split_interval(schedule.get("every"))
    return {
        "kind": schedule["type"],
        "timezone": zone,
        "expression": schedule.get("expression", ""),
        "every": every,
        "unit": unit,
        "anchor": _local(schedule.get("anchor"), zone),
        "from_end": schedule.get("from_end", False),
        "at": _local(schedule.get("at"), zone),
        "predecessor": schedule.get("task", ""),
        "outcome": schedule.get("on", "succeeded"),
        "rule": schedule.get("rule", ""),
        "starts": _local(schedule.get("starts"), zone),
        "also": "\n".join(schedule.get("also", ())),
        "calendar": schedule.get("calendar", ""),
        "on_closed": schedule.get("on_closed", "skip"),
        "working_day": number_text(schedule.get("working_day")),
    } | _picker_values(schedule)


def _picker_values(schedule: Mapping[str, Any]) -> dict[str, Any]:
    """Leave the time empty if no picker can show the cron lines, because its default would replace their times."""
    if "expression" not in schedule:
        return {}
    return ({} if "also" in schedule else pickers.texts_of(schedule["expression"])) or {"time": ""}


def _plain_values(task: Task) -> dict[str, Any]:
    return {name: field.to_form(getattr(task, name)) for name, field in plain.FIELDS.items()}


def _split_interval(seconds: float | None) -> tuple[str, str]:
    """Return the largest unit that divides an interval, and the interval in that unit."""
    if seconds is None:
        return "60", "15"
    unit = next((each for each in reversed(UNITS) if seconds % int(each) == 0), "1")
    return unit, number_text(seconds_number(timedelta(seconds=seconds / int(unit))))


def _local(instant: str | None, zone: str) -> str:
    return "" if instant is None else form_values.format_local_time(datetime.fromisoformat(instant), zone)
