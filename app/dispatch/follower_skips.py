"""The skips of followers. A calendar moves their slots without them, so they also match by the original time."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from app.dispatch import planning
from app.models import TaskLike
from app.schedules import history, policies


def skipped_by(task: TaskLike, slot: datetime, planned_for: datetime | None) -> str | None:
    """Return the name of the person who skips a slot of a follower. `planned_for` is None if it has not moved."""
    if not task.skips:
        return None
    return task.skips.get(policies.skip_key(slot)) or _by_original(task).get(planned_for or slot)


def move(task: TaskLike, now: datetime, coming: Mapping[datetime, datetime | None]) -> None:
    """Store the skips of a follower under their present slots. `coming` has the original time of each slot."""
    remembered = planning.history_of(task)
    slots = {planned_for or slot: slot for slot, planned_for in coming.items()}
    skips, origins = {}, {}
    for key, name in (task.skips or {}).items():
        slot = datetime.fromisoformat(key)
        original = remembered.origins.get(slot) or coming.get(slot) or slot
        slot = slots.get(original, slot)
        skips[policies.skip_key(slot)] = name
        if original != slot:
            origins[slot] = original
    task.skips = skips or None
    if origins != remembered.origins:
        task.slot_history = history.encode(replace(remembered, position=now, origins=origins))


def _by_original(task: TaskLike) -> dict[datetime, str]:
    origins = planning.history_of(task).origins
    slots = {datetime.fromisoformat(key): name for key, name in (task.skips or {}).items()}
    return {origins.get(slot, slot): name for slot, name in slots.items()}
