"""The event loop processes of a worker: start them, forward runs, replace hanging ones.

Commands and threaded functions have processes of their own while there are any. So no function that blocks or crashes
can end a long backup, and no interrupted thread can harm an HTTP call.
"""

import itertools
import logging
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from app import db, errors, machine, settings
from app.dispatch import batching, sweep
from app.dispatch.shares import Shares
from app.messages import Batch, RunReference
from app.runs.attempts import Verdict
from app.telemetry import logs
from workers.attempt import shortages, write_queue
from workers.celery_internals import pool_internals
from workers.event_loop import resources
from workers.event_loop.delivery import Delivery
from workers.event_loop.handle import LoopProcess, Main
from workers.event_loop.wire import Kind
from workers.pool import sizing

PREFETCH_PER_PROCESS = 8
"""The number of messages with unclaimed runs that the worker fetches for each event loop process."""

MIN_RESTART_INTERVAL = 1.0
"""The least number of seconds between the start of a process and the start of its successor. This limits the number of
restarts if each process ends at once."""

MAX_SPENT = {Kind.ASYNC: 4, Kind.THREADS: 16, Kind.COMMANDS: 4}
"""Spent processes that may wait for long runs. Each needs memory, and all but those for threads need connections."""

log = logging.getLogger(__name__)


class LoopPool:
    """All event loop processes of this worker."""

    def __init__(self) -> None:
        self.processes: list[LoopProcess] = []
        self.size = 0
        """The most processes for `async def` targets, and the most for new threads."""
        self.min_size = 0
        """The processes for `async def` targets that are kept without work."""
        self.fork_outage = logs.Outage(log)
        self.held: list[Delivery] = []
        """Messages that arrived while no event loop process could accept them."""
        self.max_commands: int | None = None
        """The operator's maximum of processes, if any."""
        self.wakes_sweep = threading.Event()
        self.needs_search = False
        self.offered: dict[str, list[sweep.Line]] = {}
        """The lines of each host or target for which a process had no place, with the highest priority first."""
        self.shares = Shares()
        self.fetching: set[LoopProcess] = set()
        """The processes for which runs are being fetched from the overflow."""
        self.is_stopping = False
        self.stop_at = 0.0
        self.on_main_thread: Callable[[Callable[[], None]], object] = lambda _: None
        """Calls a function on the worker's main thread, which alone may fork."""

    def start(self, worker: str, main: Main) -> None:
        """Fork the processes. No other thread may run yet, because a fork copies the locks that it holds."""
        self.worker, self.main = worker, main
        self.size = settings.load().PUNCTUAL_ASYNC_PROCESSES
        self.min_size = min(self.size, settings.load().PUNCTUAL_ASYNC_MIN_PROCESSES or self.size)
        names = [f"{Kind.ASYNC}{number}" for number in range(self.min_size)]
        self.processes = [LoopProcess(Kind.ASYNC, name, worker, main) for name in names]
        for each in self.processes:
            each.listen(self._handle_report, self._replace)

    def usable(self, kind: Kind) -> list[LoopProcess]:
        """Return the processes of a kind that take new runs."""
        return [each for each in self.processes if each.kind == kind and each.is_usable]

    @property
    def running_commands(self) -> int:
        return sum(len(each.claimed) for each in self.processes if each.kind == Kind.COMMANDS)

    @property
    def is_busy(self) -> bool:
        return bool(self.offered) or any(each.deliveries for each in self.processes)

    def submit(self, delivery: Delivery) -> None:
        """Give a message to the process with the fewest messages. Called on the main thread."""
        kind = resources.kind(delivery.content["target"])
        for each in sorted(self._provide(kind), key=lambda each: (each.blocked_for > 0, len(each.deliveries))):
            if each.submit(delivery):
                return
        if kind == Kind.ASYNC:
            self.held.append(delivery)
        else:  # its message must not keep those of HTTP calls out of the prefetch
            delivery.drop()

    def room(self) -> int:
        """Return how many more messages the processes can claim soon."""
        working = [each for each in self.usable(Kind.ASYNC) if not each.blocked_for]
        waiting = sum(each.unsettled for each in self.processes if each in working or each.kind != Kind.ASYNC)
        return max(0, PREFETCH_PER_PROCESS * len(working) - waiting)

    def _provide(self, kind: Kind) -> list[LoopProcess]:
        """Return the processes for new runs of a kind. Fork one if that is useful. Called on the main thread."""
        usable = self.usable(kind)
        if kind == Kind.COMMANDS and not usable:
            self._fork(kind)
        elif kind == Kind.ASYNC:
            if self.min_size <= self._count_async() < self.size and all(each.deliveries for each in usable):
                self._fork(kind)
        elif kind == Kind.THREADS and len(usable) < self.size and all(each.deliveries for each in usable):
            # the first one ignores the memory, so that the work is late but gets done
            is_first = not any(each.kind == kind for each in self.processes)
            if is_first or machine.spare_memory() > sizing.NEW_PROCESS_MEMORY:
                self._fork(kind)
        if kind == Kind.COMMANDS:
            for each in self.usable(kind):
                each.command(max_commands=self.max_commands)
        return self.usable(kind)

    def _fork(self, kind: Kind) -> None:
        """Add a process, unless the system refuses it. It continues the metrics of the last one with its name."""
        names = {each.name for each in self.processes if not each.is_collected}
        name = next(f"{kind}{number}" for number in itertools.count() if f"{kind}{number}" not in names)
        others = self.processes
        try:
            pool_internals.probe_for_fork()
            process = LoopProcess(kind, name, self.worker, self.main)
            self.processes = [*others, process]  # a new list, because other threads read it
            process.listen(self._handle_report, self._replace)
        except (OSError, RuntimeError) as exc:
            self.processes = others
            self.fork_outage.begin("cannot start a process, so runs wait: %s", exc)
        else:
            self.fork_outage.end("processes can be started again")

    def search_soon(self, *_: Any) -> None:
        """Wake the sweep, because there is room for pulled runs, or a new line."""
        self.needs_search = True
        self.wakes_sweep.set()

    def offer(self, lines: Sequence[sweep.Line]) -> None:
        """Ask the processes how many runs of these hosts and targets they can start."""
        offered = defaultdict(list)
        for line in lines:
            offered[line.resource].append(line)
        self.offered = dict(offered)
        by_kind: dict[Kind, dict[str, int]] = defaultdict(dict)
        for name, [first, *_] in offered.items():
            shortages.note(*resources.bottleneck(name, has_maximum=self.max_commands is not None))
            by_kind[resources.kind(name)][name] = first.priority
        for kind, names in by_kind.items():
            if kind == Kind.ASYNC and self.min_size == self.size:  # nothing is forked, so it need not wait
                self._offer(kind, names)
            else:
                self.on_main_thread(partial(self._offer, kind, names))

    def _offer(self, kind: Kind, names: Mapping[str, int]) -> None:
        for each in self._provide(kind):
            each.command(offer=names)

    def _handle_report(self, process: LoopProcess, report: dict[str, Any]) -> None:
        if "is_damaged" in report:
            self._spend(process)
        if "has_overflow" in report:
            self.search_soon()
        if "wanted" in report and process not in self.fetching and not self.is_stopping:
            self.fetching.add(process)
            write_queue.put(partial(self._fetch, process, report["wanted"]))

    def _spend(self, process: LoopProcess) -> None:
        """Give a damaged process no new runs, unless too many spent ones still wait for their last runs."""
        others = sum(each.kind == process.kind and each.is_spent and not each.has_ended for each in self.processes)
        if process.is_usable and (others < MAX_SPENT[process.kind] or not process.deliveries):
            process.is_spent = True
            log.info("%s takes no new runs, because a run was interrupted or abandoned in it", process.name)
            self.on_main_thread(self.replace_dead)

    def _fetch(self, process: LoopProcess, wanted: Mapping[str, int]) -> None:
        """Pass runs from the overflow to a process."""
        offered = self.offered  # the sweep may replace it meanwhile
        shares: dict[sweep.Line, sweep.Share] = {}
        for name in wanted.keys() & offered:
            shares |= self.shares.choose(offered[name], wanted[name], lambda _: 1)
        try:
            for batch in batching.for_loops(sweep.hold(shares)):
                runs = Batch.of(batch.messages)
                process.submit(Delivery([message.reference for message in runs.messages], runs.encode()))
        finally:
            self.fetching.discard(process)

    def references(self) -> list[RunReference]:
        """Return the runs that the processes may have claimed."""
        return [reference for each in self.processes for reference in each.references()]

    def in_hand(self) -> list[RunReference]:
        """Return the runs that need a heartbeat."""
        return [reference for each in tuple(self.processes) for reference in each.in_hand()]

    def interrupt(self, verdicts: Mapping[RunReference, Verdict]) -> None:
        for each in self.processes:
            each.interrupt(verdicts)

    def watch(self) -> None:
        """End processes that hang, are spent or are no longer needed."""
        for each in self.processes:
            each.watch()
            if each.is_damaged:
                self._spend(each)
            if each.is_spent:
                each.retire(0)
            elif each.kind != Kind.ASYNC or each in self.usable(Kind.ASYNC)[self.min_size :]:
                each.retire(settings.load().PUNCTUAL_AUTOSCALE_COOLDOWN)
        if self._count_missing() > 0:  # a fork has failed
            self.on_main_thread(self.replace_dead)

    def _count_async(self) -> int:
        """Return the number of processes for `async def` targets that need no successor yet."""
        return sum(each.kind == Kind.ASYNC and not (each.is_spent or each.is_settled) for each in self.processes)

    def _count_missing(self) -> int:
        return self.min_size - self._count_async()

    def drain(self) -> None:
        """Claim no further runs."""
        self.is_stopping = True
        self.stop_at = time.monotonic() + settings.load().PUNCTUAL_SHUTDOWN_GRACE
        for each in self.processes:
            each.drain()

    @property
    def count(self) -> int:
        """The number of runs that are executed now."""
        return sum(len(each.claimed) for each in tuple(self.processes))

    def stop(self) -> None:
        """Wait for the runs until the grace period is over, end the processes, and requeue the runs that are left."""
        self.is_stopping = True  # a cold shutdown drains nothing
        while self.count and time.monotonic() < self.stop_at:
            time.sleep(0.05)
        if self.count:
            log.warning("requeueing %d asynchronous runs that did not end within the grace period", self.count)
        for each in self.processes:
            each.kill()
        try:
            for each in self.processes:
                each.requeue()
        except errors.Unavailable:
            log.warning("PostgreSQL unavailable: these runs count as lost, and are retried as such")

    def _replace(self, dead: LoopProcess) -> None:
        """Settle the runs of a dead process, then request its replacement. Called on the thread that read its
        reports."""
        others = {
            claim.reference for each in self.processes if each is not dead for claim in tuple(each.claimed.values())
        }
        try:
            if dead.deliveries and not self.is_stopping:
                db.retry_while_unavailable(partial(dead.settle, others))
        except Exception:
            log.exception("cannot settle the runs of %s; they count as lost", dead.name)
            dead.claimed.clear()
        time.sleep(max(0.0, dead.started + MIN_RESTART_INTERVAL - time.monotonic()))
        dead.is_settled = True
        self.on_main_thread(self.replace_dead)

    def replace_dead(self) -> None:
        """Fork successors of spent and ended processes, and hand waiting messages over. Called on the main thread."""
        if self.is_stopping:
            return
        ended = [each for each in self.processes if each.is_settled]
        for _ in range(self._count_missing()):
            self._fork(Kind.ASYNC)
        self.processes = [each for each in self.processes if each not in ended]
        for dead in ended:
            self.held += [delivery for delivery in dead.deliveries.values() if delivery.unclaimed]
        held, self.held = self.held, []
        for delivery in held:
            self.submit(delivery)


loops = LoopPool()
"""The event loop processes of this worker. Other processes that import this module have none."""
