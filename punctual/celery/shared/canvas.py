"""Recognizes the members of a chain, group or chord with which a run's task has replaced itself.

Celery gives the id of the replaced task to the last member, and each other member carries the signatures that follow
it. So the members are the messages that lead to this id. Other calls that they make do not.
"""

from collections.abc import Mapping
from typing import Any

LAST = "last"
"""The field of a member's run reference with the id of the last member, whose end is the end of the run."""


def leads_to(task_id: str, headers: Mapping[str, Any], body: Any) -> bool:
    """Return whether Celery sends the task with this id after the task of a message."""
    if not isinstance(body, tuple | list):  # Celery's first protocol
        return False
    args, _, embedded = body
    unlocked = args if headers["task"] == "celery.chord_unlock" else None
    return _contains(task_id, [embedded.get("chain"), embedded.get("chord"), unlocked])


def _contains(task_id: str, value: Any) -> bool:
    if isinstance(value, list | tuple):
        return any(_contains(task_id, each) for each in value)
    if not isinstance(value, Mapping) or not isinstance(options := value.get("options"), Mapping):
        return False
    parts = list(value["kwargs"].values()) if value.get("subtask_type") else []
    return options.get("task_id") == task_id or _contains(task_id, [options.get("chain"), options.get("chord"), parts])
