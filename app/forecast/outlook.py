"""The result of a forecast: the load of each queue by the minute, and the runs that would start late."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from app.forecast.agenda import Agenda
from app.forecast.simulation import START_TOLERANCE
from app.monitoring.bottlenecks import Capacity

MINUTE = 60

SOON_MINUTES = 15
"""Minutes for which `Queue.processes_needed` is computed."""


@dataclass(frozen=True, kw_only=True)
class Queue:
    """The load of a queue. Lists have a value for each minute."""

    name: str
    is_external: bool
    """Whether the queue belongs to another app, whose workers are unknown."""
    processes: int
    """The number of processes that serve this queue, including those that also serve other queues."""
    processes_needed: int | None
    """The number of processes with which the runs of the next SOON_MINUTES minutes start on time."""
    due_runs: list[float]
    """The number of runs that are due."""
    work_seconds: list[float]
    """The total duration of these runs."""
    longest_waits: list[float]
    """The longest time from a slot to the start of its run in seconds. Infinite if no worker serves the queue."""
    late_runs: list[float]
    """The number of runs that start late."""
    full: dict[int, Capacity] = field(default_factory=dict)
    """See `Waits.full`."""
    bottlenecks: dict[int, str] = field(default_factory=dict)
    """See `Waits.bottlenecks`."""

    @property
    def runs(self) -> float:
        return sum(self.due_runs)

    @property
    def total_work_seconds(self) -> float:
        return sum(self.work_seconds)

    @property
    def max_wait(self) -> float:
        return max(self.longest_waits)

    @property
    def peak_utilization(self) -> float | None:
        """Return the utilization of the processes in the busiest minute, or None without processes."""
        if not self.processes:
            return None
        return max(self.work_seconds) / MINUTE / self.processes

    @property
    def late_minutes(self) -> list[int]:
        return [minute for minute, wait in enumerate(self.longest_waits) if wait > START_TOLERANCE]

    def within(self, minutes: range) -> "Queue":
        part = slice(minutes.start, minutes.stop)
        return replace(
            self,
            due_runs=self.due_runs[part],
            work_seconds=self.work_seconds[part],
            longest_waits=self.longest_waits[part],
            late_runs=self.late_runs[part],
            full={key - minutes.start: value for key, value in self.full.items() if key in minutes},
            bottlenecks={key - minutes.start: value for key, value in self.bottlenecks.items() if key in minutes},
        )

    def among(self, whole: "Queue") -> "Queue":
        """Return the load of some tasks with the waits that they have among all tasks of their queue."""
        waits, late_runs = list(self.longest_waits), list(self.late_runs)
        for minute, due in enumerate(self.due_runs):
            if due and whole.due_runs[minute]:
                waits[minute] = max(waits[minute], whole.longest_waits[minute])
                late_runs[minute] = max(late_runs[minute], due * whole.late_runs[minute] / whole.due_runs[minute])
        return replace(self, longest_waits=waits, late_runs=late_runs)

    def late_periods(self) -> Iterator[range]:
        """Yield each sequence of late minutes."""
        late_minutes = set(self.late_minutes)
        for start in sorted(late_minutes):
            if start - 1 in late_minutes:
                continue
            end = start + 1
            while end in late_minutes:
                end += 1
            yield range(start, end)


@dataclass(frozen=True, kw_only=True)
class Cause:
    """Tasks with the same schedule that contribute to a late period."""

    schedule: str
    example: str
    tasks: int
    runs: int
    work_seconds: float


@dataclass(frozen=True, kw_only=True)
class LatePeriod:
    """Consecutive minutes in which runs of a queue would start late."""

    queue: str
    since: datetime
    until: datetime
    max_wait: float
    late_runs: float
    causes: list[Cause]
    """The schedules that cause most work, the largest first."""
    processes_needed: int | None
    """The number of processes with which no run would be late, or None if no number is enough."""
    advice: str = ""
    """One sentence that names the full part of the workers, and the remedy."""

    @property
    def excess_wait(self) -> float:
        """Return the part of the longest wait beyond the allowed one."""
        return self.max_wait - START_TOLERANCE


@dataclass(frozen=True, kw_only=True)
class Burst:
    """A period in which runs wait for their limit."""

    limit: str
    since: datetime
    until: datetime
    runs: float


@dataclass(frozen=True, kw_only=True)
class Outlook:
    """The load of all queues in the next minutes."""

    start: datetime
    minutes: int
    unknown_share: float | None
    """The share of runs with an unknown duration, or None without runs."""
    skipped_tasks: int
    """The number of tasks that were left out, because reading them or computing their slots would take too long."""
    processes: int
    queues: list[Queue]
    late_periods: list[LatePeriod]
    """The worst late periods in order of time."""
    bursts: list[Burst]
    """The periods in which runs wait for their limits."""
    agenda: Agenda | None = None
    """Stored only if there are too many tasks to compute it for each request."""
    stored_at: datetime | None = None
    """When a beat began to compute it. None if it was computed for this request."""

    @property
    def runs(self) -> float:
        return sum(queue.runs for queue in self.queues)

    @property
    def unexplained_periods(self) -> int:
        """Return the number of late periods that are not explained."""
        periods: list[range] = []
        for queue in self.queues:
            periods.extend(queue.late_periods())
        return len(periods) - len(self.late_periods)

    def for_queue(self, name: str) -> "Outlook":
        """Return the outlook of one queue."""
        queues = [queue for queue in self.queues if queue.name == name]
        periods = [period for period in self.late_periods if period.queue == name]
        processes = sum(queue.processes for queue in queues)
        return replace(self, queues=queues, late_periods=periods, processes=processes)

    def for_part(self, part: "Outlook") -> "Outlook":
        """Return the outlook of some tasks, with the delays that the others cause. `part` has these tasks alone."""
        whole = {queue.name: queue for queue in self.queues}
        queues = [queue.among(whole.get(queue.name, queue)) for queue in part.queues]
        late = {queue.name: [self.time_of(minute) for minute in queue.late_minutes] for queue in queues}
        periods = [
            period
            for period in self.late_periods
            if any(period.since <= at < period.until for at in late.get(period.queue, ()))
        ]
        skipped_tasks = max(self.skipped_tasks, part.skipped_tasks)
        return replace(part, queues=queues, late_periods=periods, skipped_tasks=skipped_tasks, stored_at=self.stored_at)

    def shorten(self, start: datetime, minutes: int) -> "Outlook":
        """Return some minutes from about `start`. Late periods that reach into them keep their whole figures."""
        first = max(0, min((start - self.start) // timedelta(minutes=1), self.minutes - minutes))
        since, until = self.time_of(first), self.time_of(first + minutes)
        queues = [queue.within(range(first, first + minutes)) for queue in self.queues]
        return replace(
            self,
            start=since,
            minutes=minutes,
            queues=[queue for queue in queues if queue.runs],
            late_periods=[each for each in self.late_periods if each.since < until and each.until > since],
            bursts=[each for each in self.bursts if each.since < until and each.until > since],
        )

    def time_of(self, minute: int) -> datetime:
        return self.start + minute * timedelta(minutes=1)
