"""Measured durations of targets. Beats use them to decide how many runs share a message, and for the forecast.

Pool processes report the duration of their calls with each message. The worker stores the means.
"""

from datetime import timedelta
from typing import Any, NamedTuple

from sqlalchemy import Double, Interval, Text, func, update

from app import db
from app.dispatch import places
from app.models import Target

DECAY = 0.1
"""If a target became faster, each update reduces its stored duration by this share of the difference."""

MEAN_WEIGHT = 0.3
"""The weight of each update in the mean use of the processors."""


class Mean(NamedTuple):
    """The mean of some calls, in seconds."""

    duration: float
    processor_time: float | None = None
    load: float | None = None


_measured: dict[str, tuple[int, float]] = {}
"""Runs of each target and the total duration of their calls, in seconds."""

_computed: dict[str, tuple[int, float, float]] = {}
"""The same for calls that have ended, and their processor time."""

short_targets: set[str] = set()
"""The targets whose last calls in this worker were short. They may start when CPU-bound targets fill the pool."""


def add(target: str, runs: int, seconds: float, processor_seconds: float | None = None) -> None:
    """Add the duration of some calls of a target. Calls without `processor_seconds` have not ended yet."""
    if processor_seconds is not None and seconds / runs <= places.LONG_RUN:
        short_targets.add(target)
    else:
        short_targets.discard(target)
    if processor_seconds is not None:
        totals = _computed.get(target, (0, 0.0, 0.0))
        _computed[target] = totals[0] + runs, totals[1] + seconds, totals[2] + processor_seconds
    previous = _measured.get(target, (0, 0.0))
    _measured[target] = previous[0] + runs, previous[1] + seconds


def collect() -> dict[str, Mean]:
    """Return the mean of each target's calls since this function was last called."""
    means = {}
    for target in tuple(_measured):
        runs, seconds = _measured.pop(target)
        means[target] = Mean(seconds / runs)
        if target in _computed:
            runs, seconds, used = _computed.pop(target)
            load = used / seconds if used < seconds else 1.0
            means[target] = means[target]._replace(processor_time=used / runs, load=load)
    return means


def store(means: dict[str, Mean]) -> None:
    """Store durations in PostgreSQL: at once if a target became slower, gradually if it became faster."""
    if not means:
        return
    names = sorted(means)  # in the same order in every worker, as in `store_targets`, to avoid deadlocks
    parameters = db.table_values(
        "measured",
        target=names,
        duration=(timedelta(seconds=means[name].duration) for name in names),
        processor_time=(means[name].processor_time for name in names),
        load=(means[name].load for name in names),
    )
    _STORE(parameters)


def _moving_mean(old: Any, new: Any) -> Any:
    return func.coalesce(old + (new - old) * MEAN_WEIGHT, new, old)


# Built once and not at each call, to save time.
_rows = db.parameter_table("measured", target=Text(), duration=Interval(), processor_time=Double(), load=Double())
_DECAYED = Target.duration + (_rows.c.duration - Target.duration) * DECAY
_STORE = db.DriverStatement(
    update(Target)
    .where(Target.name == _rows.c.target)
    .values(
        duration=func.greatest(_rows.c.duration, _DECAYED),
        processor_seconds=_moving_mean(Target.processor_seconds, _rows.c.processor_time),
        load=_moving_mean(Target.load, _rows.c.load),
    )
)
