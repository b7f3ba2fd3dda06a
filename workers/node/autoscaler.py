"""Adapts the number of a worker's processes: `celery worker --autoscale=MAX,MIN`.

The autoscaler adds processes if runs wait and `sizing` permits it, and removes idle ones after a cooldown. It never
kills a process, but asks it to end: see `pool_internals.end_idle` and docs/explanation/decisions/workers.md.
"""

import logging
import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from celery.worker import autoscale

from app import machine, settings
from app.monitoring import bottlenecks
from app.monitoring.bottlenecks import Capacity
from workers.attempt import shortages
from workers.celery_internals import pool_internals
from workers.event_loop.parent.pool import loops
from workers.pool import durations, requests, sizing
from workers.pool.intake import intake

TIMEOUT_SECONDS = 0.2
"""Seconds that a run must wait before a process is started, because starting a process costs more than executing a
short run."""

MAX_STEP = 8
"""Processes that are added at once. During the forks, the worker receives no messages."""

PAUSE_SHARE = 0.25
"""The pause after forks, as a share of their duration."""

LONG_RUN = 5.0
"""Seconds after which a run is replaced by a new process, although the processors are full."""

log = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True)
class ScalingDecision:
    """A decision to add or, if negative, remove processes, with its reason."""

    change: int
    reason: str


@dataclass(kw_only=True)
class ScalingPolicy:
    """Decides from the values at each check. Has no access to the pool, and gets the time as an argument."""

    min_processes: int
    max_processes: int
    cooldown: float
    """Seconds for which a process must have been idle before it is removed."""
    waiting_since: float | None = None
    peaks: deque[tuple[float, int]] = field(default_factory=deque)
    """Times and numbers of needed processes within the cooldown. Each number is higher than all later ones."""
    paused_until: float = 0.0
    """No process is added until then: see `pause`."""

    def note(self, now: float, needed: int) -> int:
        """Note how many processes are needed now. Return the highest number within the cooldown."""
        while self.peaks and self.peaks[-1][1] <= needed:
            self.peaks.pop()
        self.peaks.append((now, needed))
        while now - self.peaks[0][0] >= self.cooldown:
            self.peaks.popleft()
        return self.peaks[0][1]

    def decide(self, now: float, processes: int, needed: int, room: Callable[[], int]) -> ScalingDecision | None:
        """Decide on a change. `needed` is the number of processes that executing and waiting work could use.

        `room` returns how many more processes the machine permits.
        """
        peak = self.note(now, needed)
        missing = min(needed, self.max_processes) - processes
        self.waiting_since = (self.waiting_since or now) if missing > 0 else None
        if processes > self.max_processes:
            return ScalingDecision(change=self.max_processes - processes, reason="above the maximum")
        if now < self.paused_until:
            return None
        if processes < self.min_processes:
            return ScalingDecision(change=1, reason="below the minimum")
        if self.waiting_since is not None and now - self.waiting_since >= TIMEOUT_SECONDS:
            change = min(missing, max(1, processes), MAX_STEP, room())
            return ScalingDecision(change=change, reason=f"{needed - processes} waiting") if change > 0 else None
        surplus = processes - max(peak, self.min_processes)
        reason = f"at most {peak} needed for {self.cooldown:.0f} s"
        return ScalingDecision(change=-surplus, reason=reason) if surplus > 0 else None

    def pause(self, now: float, duration: float) -> None:
        """Pause after forks that took so long, because the event loop and the heartbeats need time too."""
        self.paused_until = now + PAUSE_SHARE * duration


class Autoscaler(autoscale.Autoscaler):  # type: ignore[misc]
    """Celery's hook: `maybe_scale` is called in the worker's loop, for each message and by `ProcessChecks`."""

    def __init__(self, its_pool: Any, max_concurrency: int, min_concurrency: int = 0, **kwargs: Any) -> None:
        super().__init__(its_pool, max_concurrency, min_concurrency, **kwargs)
        self.base = max_concurrency
        """The operator's maximum, or else the maximum for runs that compute. It is also the prefetch."""
        self.is_bounded = self.worker.options["max_processes"] is not None
        self.policy = ScalingPolicy(
            min_processes=min_concurrency,
            max_processes=max_concurrency if self.is_bounded else sizing.MAX_PROCESSES,
            cooldown=settings.load().PUNCTUAL_AUTOSCALE_COOLDOWN,
        )
        self.load = sizing.Load()
        self.forked_at: dict[int, float] = {}

    @property
    def qty(self) -> int:
        return intake.needed()

    @property
    def capacity(self) -> int:
        """The size to which the pool can grow for functions that wait."""
        return self.base if self.is_bounded else sizing.capacity(self.pool.limit)

    def maybe_scale(self, req: Any = None) -> None:
        """Check once. A message needs no check, because the next one follows within a tenth of a second."""
        if req is not None:
            return
        now, needed = time.monotonic(), self.qty
        self.load.update(now)
        if needed > self.processes >= sizing.MAX_PROCESSES:
            shortages.note(Capacity.POOL, bottlenecks.POOL)
        if self.load.is_full and needed > (most := self._size_for_full_processors()):
            shortages.note(Capacity.POOL, bottlenecks.PROCESSORS)
            needed = most
        if decision := self.policy.decide(now, self.processes, needed, self._room):
            self._apply(decision)
        pool_internals.close_spare_pipes(self.pool._pool)  # noqa: SLF001 - see `_apply`
        # the message of an ordinary call is acknowledged only after its end
        calls = 0 if self.is_bounded else len(requests.in_processes()) - len(requests.active())
        self.worker.consumer.set_own_prefetch(self.base * (1 + calls // self.base))

    def update(self, max: int | None = None, min: int | None = None) -> tuple[int, int]:  # noqa: A002 - Celery's own
        """Set new bounds, for `celery control autoscale`. The next check applies them."""
        if max is not None:
            self.is_bounded, loops.max_commands = True, max
            self.base = self.max_concurrency = self.policy.max_processes = max
        if min is not None:
            self.min_concurrency = self.policy.min_processes = min
        return self.max_concurrency, self.min_concurrency

    def release_idle_processes(self) -> None:
        """End idle processes without a cooldown from now on, because no run will need them."""
        self.min_concurrency = self.policy.min_processes = 1
        self.policy.cooldown = TIMEOUT_SECONDS

    @staticmethod
    def _size_for_full_processors(*, is_computing: bool = False) -> int:
        """Return one process for each processor, and one for each long run.

        If a target has a long run and none has ended for as long, its younger runs count too. Otherwise a burst of
        long runs that sleep would start only two at a time. A further process is for waiting targets that have none,
        because a few runs that sleep would otherwise stop their backlog for LONG_RUN.
        """
        times = requests.times_in_targets()
        long_targets = {target for target, seconds in times if seconds > LONG_RUN and not is_computing}
        quiet_since = time.monotonic() - LONG_RUN
        slow = {target for target in long_targets if durations.ended_at.get(target, -math.inf) < quiet_since}
        long_runs = sum(seconds > LONG_RUN or target in slow for target, seconds in times)
        return machine.processors() + long_runs + min(1, intake.count_unserved())

    def _room(self) -> int:
        """Return how many processes to add at most: one for each that waits in a target, and not for PostgreSQL."""
        now = time.monotonic()
        self.forked_at = {pid: at for pid, at in self.forked_at.items() if now - at < sizing.START_TIME}
        busy = {each.worker_pid for each in requests.in_processes()} - self.forked_at.keys()
        usage = sizing.measure(list(busy), len(self.forked_at))
        if usage.is_computing or not usage.affordable:
            shortages.note(Capacity.POOL, bottlenecks.PROCESSORS if usage.is_computing else usage.bottleneck)
        if usage.is_computing:
            useful = min(self._size_for_full_processors(is_computing=True), self.base) - int(self.processes)
        else:
            useful = len(requests.times_in_targets()) if self.processes else 1
        return min(usage.affordable, useful)

    def _apply(self, decision: ScalingDecision) -> None:
        previous, pool = self.processes, self.pool._pool  # noqa: SLF001 - Celery's own wraps billiard's
        if decision.change > 0:
            start, old_pids = time.monotonic(), set(pool_internals.pids(pool))
            self.pool.grow(decision.change)
            self.pool.maintain_pool()
            self.forked_at |= dict.fromkeys(set(pool_internals.pids(pool)) - old_pids, time.monotonic())
            self.policy.pause(time.monotonic(), time.monotonic() - start)
        else:
            with intake.lock:  # a claim that is in flight must find its processes
                pool_internals.end_idle(pool, min(-decision.change, intake.free()))
        self.pool.limit = self.processes  # the size that Flower and `inspect stats` show
        if self.processes != previous:
            log.info("changed from %d to %d processes: %s", previous, self.processes, decision.reason)
