"""Measured durations of targets. Beats use them to decide how many runs share a message.

Pool processes report the duration of their calls with each message. The worker stores the means.
"""

import time
from datetime import timedelta

from sqlalchemy import Interval, Text, func, update

from app import db
from app.models import Target

DECAY = 0.1
"""If a target became faster, each update reduces its stored duration by this share of the difference."""

_measured: dict[str, tuple[int, float]] = {}
"""Runs of each target and the total duration of their calls, in seconds."""

ended_at: dict[str, float] = {}
"""When a call of each target last ended, on the monotonic clock."""


def add(target: str, runs: int, seconds: float) -> None:
    """Add the duration of some calls of a target."""
    ended_at[target] = time.monotonic()
    previous = _measured.get(target, (0, 0.0))
    _measured[target] = previous[0] + runs, previous[1] + seconds


def collect() -> dict[str, float]:
    """Return the mean duration of each target's calls since this function was last called."""
    measured = {target: _measured.pop(target) for target in tuple(_measured)}
    return {target: seconds / runs for target, (runs, seconds) in measured.items()}


def store(means: dict[str, float]) -> None:
    """Store durations in PostgreSQL: at once if a target became slower, gradually if it became faster."""
    if not means:
        return
    names = sorted(means)  # in the same order in every worker, as in `store_targets`, to avoid deadlocks
    parameters = db.table_values("measured", target=names, duration=(timedelta(seconds=means[name]) for name in names))
    with db.lookups() as session:
        db.execute(session, _STORE, parameters)


# Built once and not at each call, to save time.
_measured_rows = db.parameter_table("measured", target=Text(), duration=Interval())
_DECAYED = Target.duration + (_measured_rows.c.duration - Target.duration) * DECAY
_STORE = (
    update(Target)
    .where(Target.name == _measured_rows.c.target)
    .values(duration=func.greatest(_measured_rows.c.duration, _DECAYED))
)
