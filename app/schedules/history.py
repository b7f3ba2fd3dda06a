"""The original times that a task remembers, so that an edit of its calendar or schedule repeats and loses none.

An original time is a time of the schedule, before a calendar has moved it. Only edits write the history. Between two
edits, the task's next slot shows how far it has come.
"""

import functools
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from app.schedules import definitions, plain_slots, serialization, timezones

KEEP = timedelta(days=70)
"""Age at which an original time is forgotten, because no move can bring it into the future."""

MAX_SPANS = 100
"""The number of spans that a task remembers. Only as many changes of its schedule within KEEP reach it."""


class Span(NamedTuple):
    """The original times with after < time <= until."""

    after: datetime
    until: datetime
    times: str = ""
    """The schedule to which they belong, see `times_of`."""


@dataclass(frozen=True, kw_only=True)
class History:
    """The state of a task's original times at the last edit."""

    position: datetime
    """The task had passed all slots up to this time."""
    version: datetime | None = None
    """The version of the calendar after that edit."""
    over: tuple[Span, ...] = ()
    """The times whose slots the task had passed. They never get another slot."""
    waiting: tuple[Span, ...] = ()
    """The times whose slots were postponed beyond `position`. They never move before it."""
    skips: Mapping[datetime, str] = field(default_factory=dict)
    """The names of the people who skip times that have no skipped slot at present."""
    origins: Mapping[datetime, datetime] = field(default_factory=dict)
    """For a follower, the original time of each skipped slot that a calendar or a jitter has moved."""

    def is_over(self, original: datetime, times: str) -> bool:
        """Return whether a time of the schedule `times` is over, also if another schedule had it then."""
        for span in self.over:
            if span.after < original <= span.until and (span.times == times or _has_time(span.times, original)):
                return True
        return False

    def is_waiting(self, original: datetime) -> bool:
        return any(span.after < original <= span.until for span in self.waiting)

    def advanced(self, position: datetime, over: Iterable[Span], waiting: Iterable[Span]) -> "History":
        """Return the history at a later position, with further times that are over."""
        recent = [span for span in (*self.over, *over) if span.until > position - KEEP]
        return replace(self, position=position, over=_join(recent)[-MAX_SPANS:], waiting=_join(waiting))


@functools.lru_cache(maxsize=256)
def times_of(schedule: definitions.Cron | definitions.Rrule) -> str:
    """Return the JSON of a schedule without its calendar."""
    return json.dumps(serialization.dump(replace(schedule, calendar=None)), separators=(",", ":"))


def encode(history: History) -> str:
    stored = {
        "position": history.position,
        "version": history.version,
        "over": history.over,
        "waiting": history.waiting,
        "skips": sorted(history.skips.items()),
        "origins": sorted(history.origins.items()),
    }
    given = {name: value for name, value in stored.items() if value}
    return json.dumps(given, default=datetime.isoformat, separators=(",", ":"))


@functools.lru_cache(maxsize=256)
def decode(text: str) -> History:
    stored, time = json.loads(text), datetime.fromisoformat
    return History(
        position=time(stored["position"]),
        version=time(stored["version"]) if "version" in stored else None,
        over=_decode_spans(stored.get("over", ())),
        waiting=_decode_spans(stored.get("waiting", ())),
        skips={time(original): name for original, name in stored.get("skips", ())},
        origins={time(slot): time(original) for slot, original in stored.get("origins", ())},
    )


def _decode_spans(stored: Iterable[Any]) -> tuple[Span, ...]:
    time = datetime.fromisoformat
    return tuple(Span(time(after), time(until), times) for after, until, times in stored)


def _join(spans: Iterable[Span]) -> tuple[Span, ...]:
    """Merge the spans of each schedule that touch each other. Return them in the order of their ends."""
    joined: list[Span] = []
    for span in sorted(spans, key=lambda span: (span.times, span.after)):
        if joined and joined[-1].times == span.times and span.after <= joined[-1].until:
            joined[-1] = joined[-1]._replace(until=max(span.until, joined[-1].until))
        else:
            joined.append(span)
    return tuple(sorted(joined, key=lambda span: span.until))


def _has_time(times: str, instant: datetime) -> bool:
    return next(plain_slots.nominal_slots(_parse(times), instant - timezones.SECOND), None) == instant


@functools.lru_cache(maxsize=256)
def _parse(times: str) -> definitions.Schedule:
    return serialization.parse(json.loads(times), now=timezones.MIN_TIME)


EMPTY = History(position=timezones.MIN_TIME)
"""The history of a task without edits."""
