"""Schemas of skipped slots, and of the requests to skip one."""

from datetime import datetime

from app import models
from app.schemas.fields import Text, Time
from app.schemas.schema import Fields, Schema


class SkippedSlotSchema(Schema):
    """A coming slot that somebody has skipped."""

    slot = Time(required=True, metadata={"description": "The scheduled time."})
    by = Text(1, 1000, required=True, metadata={"description": "The name of the key or person."})


class SkipSchema(Schema):
    """A request to skip a coming slot, or to take that back."""

    empty_body = True
    slot = Time(
        load_default=None,
        metadata={
            "description": "An upcoming scheduled time. By default the next one, or the first skipped one for `unskip`."
        },
    )


def coming_skips(task: models.Task) -> list[Fields]:
    """Return the skips of a task that have not been fired."""
    skips = [{"slot": datetime.fromisoformat(key), "by": name} for key, name in sorted((task.skips or {}).items())]
    if task.next_run_at is not None:
        return [each for each in skips if each["slot"] >= task.next_run_at]
    return [each for each in skips if task.predecessor_id and (not task.last_run_at or each["slot"] > task.last_run_at)]
