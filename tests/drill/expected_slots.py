"""Computes the slots that must, may, or must not run, from the client's requests and the answers.

Shares no code with the product. Uses plain arithmetic, and `drill.reference_cron` for cron expressions.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from drill import reference_cron
from drill.history import Answer, Call, History, Operation, Schedule

CHANGE_TOLERANCE = timedelta(seconds=1)
"""Around a change of a task either definition may apply. PostgreSQL determines the instant, which lies between the
request and its answer."""

FOREVER = datetime.max.replace(tzinfo=UTC)


class Requirement(StrEnum):
    """Whether a slot must run."""

    MUST = "must"
    MAY = "may"
    """It may have a run. The run is checked, but not its lateness, because the start of its schedule is not known."""
    PAUSED = "paused"
    """It may be recorded as skipped, but must not start."""


STRENGTH = {Requirement.PAUSED: 0, Requirement.MAY: 1, Requirement.MUST: 2}


@dataclass(frozen=True, kw_only=True)
class Slot:
    """A slot of a task, which is identified by its name."""

    task: str
    at: datetime
    due: datetime
    """The earliest start: the slot, or the answer to the request if the slot was in the past by then."""
    requirement: Requirement
    kind: str
    """The type of the schedule."""
    schedules: tuple[Schedule, ...] = ()
    """The schedules that have this slot. After a change without an answer, a task has the slots of two."""
    cancelled_at: datetime | None = None
    """The time when the task was paused or deleted, which cancels runs that have not started."""


@dataclass(frozen=True, kw_only=True)
class Span:
    """A period in which a schedule applies."""

    schedule: Schedule
    known_at: datetime
    """The time of the answer. An earlier one-time slot is due then."""
    since: datetime
    until: datetime
    requirement: Requirement


def slots(history: History, until: datetime) -> list[Slot]:
    """Return all slots until then, the earliest first. `until` must not be before the time at which rows are read."""
    by_task: dict[str, list[Call]] = defaultdict(list)
    for call in history.calls:
        by_task[call.task].append(call)
    all_slots = [slot for task, calls in by_task.items() for slot in _of_task(task, calls, until)]
    return sorted(all_slots, key=lambda slot: (slot.due, slot.task))


def _of_task(task: str, calls: Iterable[Call], until: datetime) -> list[Slot]:
    """Return the slots of a task. If two spans contain the same slot, the stricter demand applies."""
    slots_by_time: dict[datetime, Slot] = {}
    schedules: dict[datetime, list[Schedule]] = defaultdict(list)
    calls = [call for call in calls if call.answer != Answer.REFUSED]
    # a waiting run is cancelled even if its task was resumed meanwhile
    cancellations = [call.requested_at for call in calls if call.operation in {Operation.PAUSE, Operation.DELETE}]
    for span in spans(calls):
        for at, due in _slots_within(span, min(until, span.until)):
            schedules[at].append(span.schedule)
            slot = Slot(
                task=task,
                at=at,
                due=due,
                requirement=span.requirement,
                kind=span.schedule["type"],
                cancelled_at=next((requested_at for requested_at in cancellations if requested_at >= due), None),
            )
            existing = slots_by_time.get(at)
            if existing is None or STRENGTH[slot.requirement] > STRENGTH[existing.requirement]:
                slots_by_time[at] = slot
    return [replace(slot, schedules=tuple(schedules[at])) for at, slot in slots_by_time.items()]


def spans(calls: Iterable[Call]) -> list[Span]:
    """Return the periods of each schedule from the ordered calls on one task. The last ones last until FOREVER."""
    all_spans: list[Span] = []
    current: Span | None = None
    for call in calls:
        if call.answer == Answer.UNKNOWN:
            return all_spans + _unknown(current, call)
        ended_spans, current = _apply_call(current, call)
        all_spans += ended_spans
    return all_spans + ([current] if current else [])


def _apply_call(current: Span | None, call: Call) -> tuple[list[Span], Span | None]:
    """Return the spans that a successful call ends, and the one that it starts."""
    if current is None:
        assert call.schedule is not None, f"{call.task}: {call.operation} of a task that was never registered"
        first_span = _span_from(call.schedule, call.answered_at, call.answered_at)
        # a slot between request and answer may be before the creation
        uncertain_span = replace(
            first_span, since=call.requested_at - CHANGE_TOLERANCE, until=call.answered_at, requirement=Requirement.MAY
        )
        return [uncertain_span], first_span
    since = call.answered_at + CHANGE_TOLERANCE
    if call.schedule is not None:
        # a one-time slot is certain from the answer on, even if it is in the past
        after = _span_from(call.schedule, call.answered_at, call.answered_at if _is_one_time(call.schedule) else since)
    else:
        requirement = Requirement.PAUSED if call.operation == Operation.PAUSE else Requirement.MUST
        after = replace(current, since=since, until=FOREVER, requirement=requirement)
    uncertain_spans = [_optional(current, call, since), _optional(after, call, since)]
    if call.operation == Operation.DELETE:
        return [_end_span(current, call), uncertain_spans[0]], None
    return [_end_span(current, call), *uncertain_spans], after


def _span_from(schedule: Schedule, known_at: datetime, since: datetime) -> Span:
    return Span(schedule=schedule, known_at=known_at, since=since, until=FOREVER, requirement=Requirement.MUST)


def _optional(span: Span, call: Call, until: datetime) -> Span:
    return replace(span, since=call.requested_at - CHANGE_TOLERANCE, until=until, requirement=Requirement.MAY)


def _unknown(current: Span | None, call: Call) -> list[Span]:
    """Return the spans after a call with an unknown effect: from then on no slot of the task is required."""
    uncertain_spans = [_end_span(current, call), _optional(current, call, FOREVER)] if current else []
    if call.schedule is not None:
        uncertain_spans.append(
            _optional(_span_from(call.schedule, call.requested_at, call.requested_at), call, FOREVER)
        )
    return uncertain_spans


def _end_span(current: Span, call: Call) -> Span:
    """Return the span up to the call."""
    return replace(current, until=call.requested_at - CHANGE_TOLERANCE)


def _slots_within(span: Span, until: datetime) -> Iterator[tuple[datetime, datetime]]:
    """Yield the slots in [since, until), each with its earliest start."""
    for at in _instants(span.schedule, span.since, until):
        due = max(at, span.known_at) if _is_one_time(span.schedule) else at
        if span.since <= due < until:
            yield at, due


def _instants(schedule: Schedule, since: datetime, until: datetime) -> Iterator[datetime]:
    match schedule["type"]:
        case "once" | "now":
            yield _time(schedule["at"])
        case "interval":
            yield from _interval(_time(schedule["anchor"]), timedelta(seconds=schedule["every"]), since, until)
        case "cron":
            yield from reference_cron.instants(schedule["expression"], schedule.get("timezone", "UTC"), since, until)
        case "after":  # see `drill.followers`
            return
        case other:
            raise ValueError(f"schedules of type {other} are not supported")


def _interval(anchor: datetime, every: timedelta, since: datetime, until: datetime) -> Iterator[datetime]:
    number = max(0, math.floor((since - anchor) / every) - 1)  # one less, because the division is inexact
    while (at := anchor + number * every) <= until:
        yield at
        number += 1


def _is_one_time(schedule: Schedule) -> bool:
    return schedule["type"] in {"once", "now"}


def _time(text: str) -> datetime:
    return datetime.fromisoformat(text).astimezone(UTC)
