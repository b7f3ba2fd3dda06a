"""The timeline of a run: how long it waited for a beat, the queue and its retries, and how long it ran."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from app.enums import RunState, Trigger, Wait
from app.models import Run
from web.ui import filters

NARROWEST = 0.5
"""Minimum width of a bar in percent, so that short parts stay visible."""


@dataclass(frozen=True, kw_only=True)
class Part:
    """A period in the life of a run. `x` and `width` are percentages of the whole timeline."""

    name: str
    css_class: str
    """The colour of an attempt, or an empty string for time in which the run waited."""
    duration: timedelta
    x: float
    width: float
    is_slowest: bool = False
    """Whether this part delayed a late run more than the others."""


def timeline(run: Run, attempts: Sequence[Any], now: datetime) -> list[Part]:
    """Return the parts of a run from its slot to its end, or until now if it has not ended."""
    waits = _before_start(run, now)
    periods = [(name, "", start, end) for name, start, end in waits]
    ended = None
    for each in attempts:
        if each.started_at is None:
            continue  # the worker of another app does not report it
        if ended is not None:
            periods.append(("Wait", "", ended, each.started_at))
        ended = each.finished_at or now
        periods.append((f"Attempt {each.attempt}", filters.css_class(each.outcome), each.started_at, ended))
    if run.state == RunState.RETRYING and ended is not None and run.retry_at is not None:
        periods.append(("Wait", "", ended, max(run.retry_at, now)))
    begin, end = periods[0][2], max(period[3] for period in periods)
    whole = max(end - begin, timedelta(milliseconds=1))
    delays = [wait for wait in waits if wait[0] != "Limit"]  # waiting for a limit is not lateness
    slowest = max(delays, key=lambda wait: wait[2] - wait[1])[0] if filters.is_late(run) else None
    return [
        Part(
            name=name,
            css_class=css_class,
            duration=max(until - since, timedelta(0)),
            x=round(min((since - begin) / whole * 100, 100 - NARROWEST), 2),
            width=round(max((until - since) / whole * 100, NARROWEST), 2),
            is_slowest=name == slowest,
        )
        for name, css_class, since, until in periods
    ]


def _before_start(run: Run, now: datetime) -> list[tuple[str, datetime, datetime]]:
    """Return the stages before the first attempt, named after the parts of the system that delayed the run.

    They are separate only if the run started late. `app.monitoring.statistics.lateness.STAGES` has their names in the
    API.
    """
    # the slot of a backfilled run may be years before its request
    begin = run.fired_at if run.trigger == Trigger.BACKFILL else min(run.due_at or run.scheduled_for, run.fired_at)
    started = run.started_at or run.finished_at or now
    released = started if run.waits_for == Wait.LIMIT else run.fired_at + (run.limited_for or timedelta(0))
    limit = [("Limit", run.fired_at, released)] if released > run.fired_at else []
    if not filters.is_late(run):
        return [*limit, ("Queue", released if limit else begin, started)]
    # a message that was sent after the first start belongs to a later attempt
    sent = run.published_at if run.published_at and run.published_at <= started else released
    return [("Beat", begin, run.fired_at), *limit, ("Broker", released, sent), ("Queue", sent, started)]
