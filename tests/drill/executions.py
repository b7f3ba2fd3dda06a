"""Checks executions from their starts and ends at the recorder: outcomes, overlap, limits and leftovers. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from drill import jobs
from drill.history import Policy
from drill.recorder import Start
from drill.run_records import Row
from drill.violations import Violation

MIN_LEASE, MAX_LEASE = timedelta(seconds=3), timedelta(seconds=30)
"""As in docs/explanation/crashes.md."""

HEARTBEAT_DELAY = timedelta(seconds=2)
"""A silence begins at the last heartbeat before a fault, and ends at the first one after it."""

STOP_WITHIN = timedelta(seconds=4)
"""From the recorded end of an attempt to the end of its last process."""

Finding = tuple[Violation, str]


class Silence(NamedTuple):
    """A period in which a living worker could not renew its leases."""

    since: datetime
    until: datetime
    is_frozen: bool = False
    """Otherwise the worker can learn of lost attempts over the broker."""

    def outlasts_lease(self, start: Start) -> bool:
        if start.at > self.until + HEARTBEAT_DELAY or start.end < self.since:
            return False
        lease = min(MAX_LEASE, MIN_LEASE + 2 * max(timedelta(0), self.since - start.at))
        return self.until - self.since + HEARTBEAT_DELAY > lease

    def permits_overlap(self, start: Start) -> bool:
        """A frozen worker stops nothing, and a young attempt is repeated without waiting for its worker."""
        return self.outlasts_lease(start) and (self.is_frozen or self.since - start.at < MIN_LEASE)


def check(
    rows: Sequence[Row], starts: Sequence[Start], policies: Mapping[str, Policy], silences: Sequence[Silence]
) -> Iterator[Finding]:
    """Yield the violations. An execution whose lease a silence has outlasted may be repeated."""
    by_run = {row.run: row for row in rows}
    yield from _outcomes(rows, starts)
    yield from ((Violation.OUTDATED, _describe(start, by_run)) for start in starts if start.is_outdated)
    expired = {start for silence in silences for start in starts if silence.outlasts_lease(start)}
    leased = [start for start in starts if not any(silence.permits_overlap(start) for silence in silences)]
    yield from _ends(by_run, leased, expired)
    by_task, by_limit = defaultdict(list), defaultdict(list)
    for start in sorted(leased, key=lambda start: start.at):
        if policies.get(start.task, Policy()).is_default:
            by_task[start.task].append(start)
    for start in sorted(starts, key=lambda start: start.at):
        by_limit[policies.get(start.task, Policy()).limit].append(start)
    for group in by_task.values():
        yield from ((Violation.OVERLAP, _describe_all(excess, by_run)) for excess in _beyond(group, 1))
    for name, limit in jobs.LIMITS.items():
        for excess in _over_limit(by_limit[name], set(leased), **limit):
            yield Violation.OVER_LIMIT, f"{name} {limit}: {_describe_all(excess, by_run)}"


def _outcomes(rows: Sequence[Row], starts: Sequence[Start]) -> Iterator[Finding]:
    unfinished = {start.run for start in starts} - {start.run for start in starts if not start.is_interrupted}
    for row in rows:
        if row.state == "failed":
            yield Violation.FAILED, f"{row.task} at {row.slot} ({row}) failed with the reason {row.reason}"
        elif row.state == "succeeded" and row.run in unfinished and row.claims <= _count(starts, row):
            yield Violation.FALSE_SUCCESS, f"{row.task} at {row.slot} ({row}) never got its answer"


def _count(starts: Sequence[Start], row: Row) -> int:
    """Count the starts of a run. Its last one is missing if it came between the readings of starts and rows."""
    return sum(start.run == row.run for start in starts)


def _ends(rows: Mapping[str, Row], starts: Sequence[Start], expired: set[Start]) -> Iterator[Finding]:
    for start in starts:
        if not start.seconds or (row := rows.get(start.run)) is None:
            continue
        ends = [past.finished_at for past in row.attempts if past.finished_at > start.at]
        if start not in expired and (start.is_interrupted or (ends and row.attempt > 1)):
            yield Violation.INTERRUPTED, _describe(start, rows)
        recorded_end = min(ends, default=row.finished_at)
        if recorded_end and start.end > recorded_end + STOP_WITHIN:
            yield Violation.OUTLIVED, f"{_describe(start, rows)}, but its attempt ended at {recorded_end}"


def _over_limit(
    starts: Sequence[Start], leased: set[Start], concurrency: int = 0, per_second: int = 0
) -> Iterator[Sequence[Start]]:
    """Yield each group of executions that together exceed a limit."""
    if concurrency:
        yield from _beyond([start for start in starts if start in leased], concurrency)
    if per_second:  # the starts of two seconds may arrive in one, if the earlier ones were delayed after their claim
        for first, last in enumerate(range(2 * per_second, len(starts))):
            if starts[last].at - starts[first].at < timedelta(seconds=1):
                yield starts[first : last + 1]


def _beyond(starts: Sequence[Start], most: int) -> Iterator[Sequence[Start]]:
    """Yield all running executions whenever one starts while `most` others are running."""
    running: list[Start] = []
    for start in starts:
        running = [*(each for each in running if each.end > start.at), start]
        if len(running) > most:
            yield running


def _describe(start: Start, rows: Mapping[str, Row]) -> str:
    run = rows.get(start.run) or f"run {start.run}"
    return f"{start.task} ({run}) ran from {start.at:%H:%M:%S.%f} to {start.end:%H:%M:%S.%f}"


def _describe_all(starts: Sequence[Start], rows: Mapping[str, Row]) -> str:
    return "\n        ".join([f"{len(starts)} executions", *(_describe(start, rows) for start in starts)])
