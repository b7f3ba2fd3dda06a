"""The fields of a task that follow the app's settings until a person gives them another value."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from app.enums import Catchup
from app.models import SourceEntry, Task
from app.tasks.fields import columns

Fields = Mapping[str, Any]


def given(definition: Fields) -> dict[str, Any]:
    """Return the app's values, as `SourceEntry.defaults` stores them."""
    return {"max_lost": definition["retry"]["max_lost"], "window": _seconds(definition["catchup"]["window"])}


def changes(entry: SourceEntry, task: Task, values: Fields) -> dict[str, Any]:
    """Return the fields that still have the app's previous value, with its present one."""
    previous = {"max_lost": None, "window": None} | (entry.defaults or {})
    present = previous | dict(values)
    fields: dict[str, Any] = {}
    if task.max_lost == previous["max_lost"] != present["max_lost"]:
        fields["retry"] = {"max_lost": present["max_lost"]}
    is_untouched = _seconds(task.catchup_window) == previous["window"]
    if previous["window"] is None:
        is_untouched = task.catchup_window in {None, columns.DEFAULT_WINDOW}
    # with the policy `all`, a longer window would start more runs than the person has chosen
    if is_untouched and present["window"] != previous["window"] and task.catchup_policy == Catchup.LATEST:
        window = present["window"]
        fields["catchup"] = {"window": None if window is None else timedelta(seconds=window)}
    return fields


def _seconds(window: timedelta | None) -> float | None:
    return None if window is None else window.total_seconds()
