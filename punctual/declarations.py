"""Schedules beside the code: the decorator `schedule`, and the tasks that it declares for `punctual apply`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from types import FunctionType, SimpleNamespace
from typing import Any, TypeVar

from punctual.types import Json

Target = TypeVar("Target")


@dataclass(frozen=True, kw_only=True)
class Declaration:
    """A decorated Celery task, with the fields of its Punctual task."""

    target: Any
    fields: Json

    def task(self) -> Json:
        """Return the task to create. Read the target's name only now, because its Celery app may not exist earlier."""
        target = self.target.name
        schedule_ = self.fields["schedule"]
        if hasattr(schedule_.get("task"), "apply_async"):
            schedule_ = schedule_ | {"task": _declared_name(schedule_["task"])}
        task = {"name": target, "target": target} | self.fields | {"schedule": schedule_}
        if awaited := getattr(self.target, "awaited_tasks", None):
            names = [each if isinstance(each, str) else _declared_name(each) for each in awaited]
            task["kwargs"] = task.get("kwargs", {}) | {"tasks": names}
        return task


declared: list[Declaration] = []
"""All declarations of the modules that are imported."""


def after(task: Any, on: str = "succeeded") -> Json:
    """Return the schedule of a task that runs after an upstream task, for `schedule` or the client.

    `task` is a name. In `schedule`, it may also be a decorated function. `on` is `succeeded`, `failed` or `ended`.
    """
    return {"type": "after", "task": task, "on": on}


def manual() -> Json:
    """Return the schedule of a task that only runs manually, for `schedule` or the client."""
    return {"type": "manual"}


def _declared_name(target: Any) -> str:
    """Return the name of the task that a decorated function declares."""
    names = [each.fields.get("name", target.name) for each in declared if each.target.name == target.name]
    if len(names) > 1:
        raise ValueError(f"after: {target.name} has several schedules. Give the name of one of them")
    return str(names[0] if names else target.name)


def schedule(
    when: str | float | timedelta | Mapping[str, Any],
    *,
    timezone: str | None = None,
    also: Sequence[str] = (),
    calendar: str | None = None,
    on_closed: str | None = None,
    working_day: int | None = None,
    from_end: bool = False,
    **fields: Any,
) -> Callable[[Target], Target]:
    """Declare that Punctual runs the Celery task below this decorator. `punctual apply` creates the schedule.

    `when` is a cron expression, an interval in seconds or as a timedelta, `after(…)`, `manual()`, or the `schedule` of
    the REST API. `fields` are other fields of the REST API's task, such as `labels`, `kwargs` or `retry`. The default
    `name` is that of the target, so a target with several schedules needs a `name` for each.

    A cron expression can have a `timezone`, further expressions in `also`, and a `calendar` with `on_closed` or
    `working_day`. With `from_end`, an interval counts from the end of each run.
    """
    options = {"timezone": timezone, "also": also, "calendar": calendar, "on_closed": on_closed}
    given: Json = {name: value for name, value in options.items() if value}
    if working_day is not None:
        given["working_day"] = working_day
    if isinstance(when, str):
        schedule_: Json = {"type": "cron", "expression": when} | given
    elif given:
        raise ValueError(f"{next(iter(given))}: only a cron expression needs one")
    elif isinstance(when, Mapping):
        schedule_ = dict(when)
    else:
        schedule_ = {"type": "interval", "every": when.total_seconds() if isinstance(when, timedelta) else when}
    if from_end:
        if schedule_.get("type") != "interval":
            raise ValueError("from_end: only an interval can count from the end of a run")
        schedule_["from_end"] = True

    def declare(target: Target) -> Target:
        if type(target) is FunctionType:  # `isinstance` would create the Celery app of a `shared_task`
            raise TypeError(f"put @punctual.schedule above the Celery decorator of {target!r}")
        declared.append(Declaration(target=target, fields={"schedule": schedule_} | fields))
        return target

    return declare


def wait_for(
    *tasks: Any, name: str, when: str | float | timedelta | Mapping[str, Any] | None = None, **fields: Any
) -> str:
    """Declare a task that waits until these tasks have succeeded for the same period. Return its name, for `after`.

    `tasks` are names or decorated functions. The other arguments are those of `schedule`, such as `timeout`
    and `kwargs={"ahead": "9h"}`. Without `when`, it starts after the first of the tasks. If all of them recur, allow
    overlaps, so that a failed period does not block the following ones:
    `wait_for(extract, "rates", name="inputs-ready", overlap="allow")`.
    """
    if not tasks or not all(isinstance(task, str) or callable(task) for task in tasks):
        raise TypeError("wait_for: give one or more task names or decorated functions, each as its own argument")
    target = SimpleNamespace(name="upstream.wait", awaited_tasks=tasks)
    schedule(after(tasks[0]) if when is None else when, name=name, **fields)(target)
    return name
