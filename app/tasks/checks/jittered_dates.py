"""Warns if jitter can change the date that a placeholder makes of `scheduled_for`."""

import re
from collections.abc import Sequence
from uuid import UUID

from sqlalchemy.orm import Session

from app import json_values
from app.arguments import placeholders, shifts
from app.models import Task
from app.tasks import chains

_FORMATTED = re.compile(rf"\{{\{{(?:url:|json:)?(scheduled_for(?:{shifts.PATTERN})?):([^{{}}]+)\}}\}}")
_TIME_OF_DAY = re.compile("%[HIMSfp]")


def of_tasks(session: Session, tasks: Sequence[Task]) -> dict[UUID, list[str]]:
    """Return the warnings of the tasks with such placeholders. A downstream task has the slots of its chain."""
    candidates = [task for task in tasks if (task.jitter or task.predecessor_id) and _find_dates(task)]
    followers = [task for task in candidates if task.predecessor_id]
    first_tasks: dict[UUID | None, Task] = {}
    for task in chains.with_predecessors(session, followers) if followers else ():
        first_tasks[task.id] = first_tasks.get(task.predecessor_id, task)
    found = {}
    for task in candidates:
        if first_tasks.get(task.id, task).jitter:
            date = _find_dates(task)[0][0]
            problem = f"If jitter moves a run past midnight, {date} skips a date and repeats another."
            found[task.id] = [f"{problem} Write {date.replace('scheduled_for', 'planned_for', 1)}."]
    return found


def _find_dates(task: Task) -> list[re.Match[str]]:
    dates = []
    for text in json_values.texts(placeholders.by_name(task.target, task.args, task.kwargs)):
        dates += [match for match in _FORMATTED.finditer(text) if not _TIME_OF_DAY.search(match[2])]
    return dates
