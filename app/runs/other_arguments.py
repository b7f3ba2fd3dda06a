"""Runs with other arguments than their task. Their success does not show that the task works."""

from typing import Any

from app.enums import IN_USE
from app.json_values import is_equal


def differ(run: Any, task: Any) -> bool:
    """Return whether a run had its own arguments, and the task's next scheduled run will get different ones."""
    if run.args is None or run.target != task.target or task.state not in IN_USE:
        return False
    if task.next_run_at is None and task.predecessor_id is None:  # each run of a manual task may have its own
        return False
    return not is_equal([run.args, run.kwargs], [task.args, task.kwargs])
