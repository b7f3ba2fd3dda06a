"""The skips of followers. A calendar moves their slots without them, so they also match by the original time."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from app.dispatch import planning, positions
from app.models import TaskLike
from app.schedules import Timetable, policies


def skipped_by(task: TaskLike, slot: datetime, planned_for: datetime | None) -> str | None:
    """Return the name of the person who skips a slot of a follower. `planned_for` is None if it has not moved."""
    if not task.skips:
        return None
    original = planned_for or planning.history_of(task).origins.get(slot, slot)
    return task.skips.get(policies.skip_key(slot)) or _by_original(task).get(original)


def move(task: TaskLike, now: datetime, coming: Mapping[datetime, datetime | None], table: Timetable | None) -> None:
    """Store the skips of a follower under their present slots.

    `coming` has the original time of each moved slot, and `table` is that of the first task of the chain.
    """
    remembered = planning.history_of(task)
    slots = {planned_for or slot: slot for slot, planned_for in coming.items()}
    skips = {}
    origins: dict[datetime, datetime] = {}
    for key, name in (task.skips or {}).items():
        slot = datetime.fromisoformat(key)
        original = remembered.origins.get(slot) or coming.get(slot) or (table.nominal(slot) if table else slot)
        slot = slots.get(original, slot)
        skips[policies.skip_key(slot)] = name
        if slot != original:
            origins[slot] = original
    positions.set_skips(task, skips)
    if origins != remembered.origins:
        positions.remember(task, replace(remembered, position=now, origins=origins))


def _by_original(task: TaskLike) -> dict[datetime, str]:
    origins = planning.history_of(task).origins
    slots = {datetime.fromisoformat(key): name for key, name in (task.skips or {}).items()}
    return {origins.get(slot, slot): name for slot, name in slots.items()}
