"""The result of a wait: the runs that it has accepted."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from app.json_values import format_time


class Accepted(NamedTuple):
    task_id: UUID
    task_name: str
    id: UUID
    scheduled_for: datetime


def dump(accepted: Iterable[Accepted]) -> dict[str, Any]:
    """Return the result, with one run for each task. The runs are sorted by name, so that placeholders find them."""
    runs = []
    for run in sorted(set(accepted), key=lambda run: run.task_name):
        ids = {"id": str(run.id), "task_id": str(run.task_id)}
        runs.append(ids | {"task_name": run.task_name, "scheduled_for": format_time(run.scheduled_for)})
    return {"runs": runs}


def load(result: Any) -> list[Accepted]:
    """Return the runs in a result. It has none if it is truncated, from 0.8.0, or from a user's own target."""
    try:
        return [_load_run(run) for run in result["runs"]]
    except (AttributeError, KeyError, TypeError, ValueError):
        return []


def _load_run(run: Mapping[str, str]) -> Accepted:
    slot = datetime.fromisoformat(run["scheduled_for"])
    return Accepted(UUID(run["task_id"]), run["task_name"], UUID(run["id"]), slot)
