"""A pool and an event loop in simulated time, which start single runs by the real rule for places."""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import UUID

from app.dispatch.places import LONG_RUN, LoopPlaces, PoolBounds, PoolPlaces
from app.messages import HTTP_REQUEST, LineKey, RunKey
from workers.event_loop.demand import Demand
from workers.pool import loads, sizing

STEP = 0.25
TIMEOUT = 30.0
START = datetime(2090, 1, 1, tzinfo=UTC)


@dataclass(eq=False)
class Run:
    line: LineKey
    due: float
    seconds: float
    computes: bool = False
    limit: int | None = None
    """The concurrency of a limit, which is also its name."""
    started: float | None = None
    ended: float | None = None


def function(target, priority=5):
    return LineKey("default", target, "", priority)


def host(name, priority=5):
    return LineKey("default", HTTP_REQUEST, f"host {name}", priority)


class Executor:
    """Makes runs due, admits them to their limits, and lets their time pass."""

    cores = 2

    def __init__(self):
        self.now = 0.0
        self.waiting = defaultdict(deque)
        self.running = []
        self.peak = 0

    def play(self, runs, seconds):
        coming = deque(sorted(runs, key=lambda run: run.due))
        held, admitted = defaultdict(deque), Counter()
        while self.now < seconds:
            while coming and coming[0].due <= self.now:
                held[coming[0].limit].append(coming.popleft())
            for limit, line in held.items():
                while line and (limit is None or admitted[limit] < limit):
                    admitted[limit] += 1
                    self.arrive(line.popleft())
            self.start_runs()
            self.peak = max(self.peak, len(self.running))
            self.now += STEP
            speed = min(1, self.cores / max(1, sum(run.computes for run in self.running)))
            for run in self.running:
                run.seconds -= STEP * speed if run.computes else STEP
                if run.seconds <= 0:
                    admitted[run.limit] -= 1
                    run.ended = self.now
                    self.end(run)
            self.running = [run for run in self.running if run.seconds > 0]
        return self

    def arrive(self, run):
        self.waiting[run.line].append(run)

    def start(self, line):
        run = self.waiting[line].popleft()
        run.started = self.now
        self.running.append(run)
        return run

    def end(self, run):
        pass


class Pool(Executor):
    def __init__(self, cores=2, **bounds):
        super().__init__()
        self.cores = cores
        self.loads = loads.Loads()
        self.short_targets = set()
        defaults = {"minimum": 2, "maximum": sizing.MAX_PROCESSES, "is_configured": False, "cores": cores}
        self.bounds = PoolBounds(
            **defaults | bounds,
            max_load=max(sizing.BASE_PROCESSES, cores),
            loads=self.loads.by_target,
            short_targets=self.short_targets,
        )

    def start_runs(self):
        for run in self.running:
            self.loads.add(run.line.target, float(run.computes), self.now)
        self.places = PoolPlaces(self.bounds, [(run.line, run.started) for run in self.running], self.now)
        wanted = {line: len(runs) for line, runs in self.waiting.items() if runs}
        for line, places in self.places.assign(wanted, self.now).items():
            for _ in places:
                self.start(line)

    def end(self, run):
        if run.ended - run.started <= LONG_RUN:
            self.short_targets.add(run.line.target)
        else:
            self.short_targets.discard(run.line.target)


class Loop(Executor):
    def __init__(self):
        super().__init__()
        self.places = LoopPlaces(1250, self.room, lambda _: None)
        self.demand = Demand(self.places)

    @staticmethod
    def room(name, starts):
        return (500 if name.startswith("host") else 1250) - len(starts)

    def arrive(self, run):
        super().arrive(run)
        self.demand.add([RunKey(UUID(int=id(run)), START + timedelta(seconds=run.due), 1, None, run.line)])

    def start_runs(self):
        self.places.forget_unused(self.now)
        while turn := self.demand.next_turn(self.now):
            started = Counter()
            for line, places in turn.places.items():
                for place in places:
                    if self.waiting[line]:
                        self.start(line).place = place
                        started[line] += 1
                    else:
                        self.places.withdraw(place)
            self.demand.end_turn(turn, started)

    def end(self, run):
        self.places.release(run.place, self.now, has_timed_out=self.now - run.started >= TIMEOUT)
