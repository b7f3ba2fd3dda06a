"""Simulates CPU-bound runs on the cores of pools. `PoolPlaces` decides which of them start, as in a worker. Pure."""

import heapq
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from app.dispatch import places
from app.forecast.simulation import MAX_STEPS, NEGLIGIBLE, START_TOLERANCE, TURN, Due, Line, Simulation, Supply
from app.messages import LineKey

UNLIMITED = 1_000_000
"""The maximum of processes, because another stage simulates the wait for them."""

RULE_STEPS = 8
"""The steps that one decision of the rule costs, beside one for each job and line."""

EPSILON = 1e-6
"""Seconds within which two times are equal, despite rounding."""


class _Job(NamedTuple):
    """Runs of one line that a process executes in turn."""

    end: float
    """The `progress` at which the last of them ends."""
    number: int
    line: Line
    start: float
    runs: float


@dataclass(kw_only=True, eq=False)
class Cores(Supply):
    """The cores of some workers, which their jobs share evenly. `minimum` and `maximum` are `least` and `max_load`."""

    cores: int
    jobs: list[_Job] = field(default_factory=list)
    load: float = 0.0
    progress: float = 0.0
    """The seconds of work that a job would have done since the start."""

    @property
    def speed(self) -> float:
        return self.cores / max(self.cores, self.load)

    def time_to_next_end(self) -> float:
        return (self.jobs[0].end - self.progress) / self.speed if self.jobs else math.inf


class ProcessorSimulation(Simulation):
    def __init__(self, supplies: Sequence[Supply]) -> None:
        super().__init__(supplies)
        self.pools = [supply for supply in supplies if isinstance(supply, Cores)]
        self.keys: dict[Line, LineKey] = {}
        self.loads: dict[str, float] = {}
        self.short_targets: set[str] = set()

    def _arrive(self, slot: int, together: Iterable[Due]) -> None:
        self.last_slot = slot
        spare_time = 0.0 if self.waiting else NEGLIGIBLE
        for due in together:
            line = due.line
            if line not in self.keys:
                self._add_line(due)
            pool = self._pool_of(line)
            free = pool.cores - len(pool.jobs)
            if free > 0 and (seconds := math.ceil(due.runs / free) * due.seconds) <= spare_time:
                spare_time -= seconds
                continue
            line.waiting.append(due)
            line.runs += due.runs
            self.waiting[line] = None

    def _pool_of(self, line: Line) -> Cores:
        return next(pool for pool in self.pools if line.queue in pool.queues)

    def _add_line(self, first: Due) -> None:
        line, target = first.line, str(first.line.resource)
        self.keys[line] = LineKey(line.queue, target, str(len(self.keys)), line.priority)
        self.loads[target] = line.load
        if first.seconds <= places.LONG_RUN:
            self.short_targets.add(target)

    def _advance(self, until: float) -> None:
        self.next_slot = until
        while self.now < until and self.steps <= MAX_STEPS:
            for pool in self.pools:
                self._admit(pool)
            if not self.waiting and until == math.inf:
                return
            self._run_until(min(until, *self._next_events()))

    def _next_events(self) -> Iterator[float]:
        """Yield the times at which a job ends, or no longer keeps the next one waiting."""
        for pool in self.pools:
            yield self.now + pool.time_to_next_end()
            if self.waiting:
                aging = (job.start + places.LONG_RUN + EPSILON for job in pool.jobs)
                yield min((moment for moment in aging if moment > self.now), default=math.inf)

    def _run_until(self, moment: float) -> None:
        for pool in self.pools:
            pool.progress += (moment - self.now) * pool.speed
            while pool.jobs and pool.jobs[0].end <= pool.progress + EPSILON:
                job = heapq.heappop(pool.jobs)
                pool.load -= job.line.load
                if (moment - job.start) / job.runs <= places.LONG_RUN:
                    self.short_targets.add(self.keys[job.line].target)
                else:
                    self.short_targets.discard(self.keys[job.line].target)
        self.now = moment

    def _admit(self, pool: Cores) -> None:
        wanted = {line: math.ceil(line.runs) for line in self.waiting if line.queue in pool.queues}
        # while each run has its own core, the rule admits all, so an ordinary day takes no steps
        if len(pool.jobs) + sum(wanted.values()) > pool.cores:
            wanted = self._apply_rule(pool, wanted)
        speed = pool.cores / max(pool.cores, pool.load + sum(line.load * count for line, count in wanted.items()))
        for line, count in wanted.items():
            for _ in range(count):
                if line.waiting:
                    self._start_job(pool, line, speed)
            if not line.waiting:
                del self.waiting[line]

    def _apply_rule(self, pool: Cores, wanted: dict[Line, int]) -> dict[Line, int]:
        if not wanted:
            return {}
        self.steps += RULE_STEPS + len(pool.jobs) + len(wanted)
        bounds = places.PoolBounds(
            minimum=pool.minimum,
            maximum=UNLIMITED,
            cores=pool.cores,
            max_load=pool.maximum,
            loads=self.loads,
            short_targets=self.short_targets,
        )
        busy = [(self.keys[job.line], job.start) for job in pool.jobs]
        by_key = {self.keys[line]: count for line, count in wanted.items()}
        given = places.PoolPlaces(bounds, busy, self.now).assign(by_key, self.now)
        return {line: len(given[self.keys[line]]) for line in wanted if self.keys[line] in given}

    def _start_job(self, pool: Cores, line: Line, speed: float) -> None:
        """Start the oldest and the newest runs in turn, as a backlog does. Short runs share a job."""
        end = -1 if line.given % 2 else 0
        line.given += 1
        due = line.waiting[end]
        seconds = due.seconds / speed
        turn = min(self.next_slot - self.now, TURN)  # the rule would take a longer job for one long run
        runs = min(due.runs, max(1, min(turn // seconds, due.runs // pool.cores)))
        wait = self.now - due.slot
        timely_runs = min(runs, max(0, (START_TOLERANCE + EPSILON - wait) // seconds + 1))
        self._note(due, wait + (runs - 1) * seconds, runs - timely_runs)
        heapq.heappush(pool.jobs, _Job(pool.progress + runs * due.seconds, next(self.numbers), line, self.now, runs))
        pool.load += line.load
        line.runs -= runs
        due.runs -= runs
        if not due.runs:
            del line.waiting[end]

    def _as_flow(self, due: Due) -> Due:
        """Return the work for the `max_load` places of the rough estimate.

        Long runs start together and slow each other down. Short ones wait for a core, as if they had one target.
        """
        pool = self._pool_of(due.line)
        factor = due.line.load * pool.maximum / pool.cores
        if due.seconds > places.LONG_RUN:
            return replace(due, seconds=due.seconds * factor)
        return replace(due, runs=due.runs * factor)
