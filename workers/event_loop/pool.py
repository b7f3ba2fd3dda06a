"""The event loop processes of a worker: start them, forward runs, replace hanging ones.

Commands have a process of their own while there are any. So no function that blocks or crashes can end a long backup.
"""

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from app import db, errors, settings
from app.dispatch import batching, sweep
from app.messages import COMMAND, Batch, RunReference
from app.runs.attempts import Verdict
from workers import shortages, write_queue
from workers.event_loop import resources, wire
from workers.event_loop.handle import Delivery, LoopProcess, Main

PREFETCH_PER_PROCESS = 8
"""The number of messages with unclaimed runs that the worker fetches for each event loop process."""

MIN_RESTART_INTERVAL = 1.0
"""The least number of seconds between the start of a process and the start of its successor. This limits the number of
restarts if each process ends at once."""

log = logging.getLogger(__name__)


class LoopPool:
    """All event loop processes of this worker."""

    def __init__(self) -> None:
        self.processes: list[LoopProcess] = []
        self.held: list[Delivery] = []
        """Messages that arrived while no event loop process could accept them."""
        self.max_commands: int | None = None
        """The operator's maximum of processes, if any."""
        self.wakes_sweep = threading.Event()
        self.offered: dict[str, sweep.Line] = {}
        """The line of the overflow from which each host or target gets its next runs."""
        self.fetching: set[LoopProcess] = set()
        """The processes for which runs are being fetched from the overflow."""
        self.is_stopping = False
        self.stop_at = 0.0
        self.on_main_thread: Callable[[Callable[[], None]], object] = lambda _: None
        """Calls a function on the worker's main thread, which alone may fork."""

    def start(self, worker: str, main: Main) -> None:
        """Fork the processes. No other thread may run yet, because a fork copies the locks that it holds."""
        self.worker, self.main = worker, main
        count = settings.load().PUNCTUAL_ASYNC_PROCESSES
        self.processes = [LoopProcess(f"loop{number}", worker, main) for number in range(count)]
        for each in self.processes:
            each.listen(self._handle_report, self._replace)

    @property
    def shared(self) -> list[LoopProcess]:
        """The processes for everything but commands."""
        return [each for each in self.processes if each.name != wire.COMMANDS]

    @property
    def running_commands(self) -> int:
        return sum(len(each.claimed) for each in self.processes if each.name == wire.COMMANDS)

    def submit(self, delivery: Delivery) -> None:
        """Give a message to the process with the fewest messages. Called on the main thread."""
        suitable = [self._for_commands()] if delivery.content["target"] == COMMAND else self.shared
        for each in sorted(suitable, key=lambda each: (each.blocked_for > 0, len(each.deliveries))):
            if each.submit(delivery):
                return
        self.held.append(delivery)

    def room(self) -> int:
        """Return how many more messages the processes can claim soon."""
        working = [each for each in self.shared if not (each.blocked_for or each.has_ended)]
        waiting = sum(each.unsettled for each in self.processes if each in working or each.name == wire.COMMANDS)
        return max(0, PREFETCH_PER_PROCESS * len(working) - waiting)

    def _for_commands(self) -> LoopProcess:
        process = next((each for each in self.processes if each.name == wire.COMMANDS), None) or self._fork(
            wire.COMMANDS
        )
        process.command(max_commands=self.max_commands)
        return process

    def _fork(self, name: str) -> LoopProcess:
        process = LoopProcess(name, self.worker, self.main)
        self.processes = [*self.processes, process]  # a new list, because other threads read it
        process.listen(self._handle_report, self._replace)
        return process

    def offer(self, lines: Sequence[sweep.Line]) -> None:
        """Ask the processes how many runs of the overflow they can start. The first line of a resource gets them."""
        self.offered = {line.resource: line for line in reversed(lines)}
        for name in self.offered:
            shortages.note(*resources.bottleneck(name, has_maximum=self.max_commands is not None))
        if COMMAND in self.offered:
            self.on_main_thread(lambda: self._for_commands().command(offer=[COMMAND]))
        if others := [name for name in self.offered if name != COMMAND]:
            for each in self.shared:
                each.command(offer=others)

    def _handle_report(self, process: LoopProcess, report: dict[str, Any]) -> None:
        if "has_overflow" in report:
            self.wakes_sweep.set()
        if "wanted" in report and process not in self.fetching and not self.is_stopping:
            self.fetching.add(process)
            write_queue.put(partial(self._fetch, process, report["wanted"]))

    def _fetch(self, process: LoopProcess, wanted: Mapping[str, int]) -> None:
        """Pass runs from the overflow to a process."""
        offered = self.offered  # the sweep may replace it meanwhile
        shares = {offered[name]: sweep.Share(wanted[name], offered[name].now) for name in wanted.keys() & offered}
        try:
            for batch in batching.for_loops(sweep.take(shares, sweep.HOLD_TIME)):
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
        for each in self.processes:
            each.watch()
            if each.name == wire.COMMANDS:
                each.retire(settings.load().PUNCTUAL_AUTOSCALE_COOLDOWN)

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
        self.wakes_sweep.set()  # wakes the thread that waits for it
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
        """Fork successors of ended processes, and hand waiting messages over. Called on the main thread."""
        for dead in self.processes:
            if dead.is_settled and not self.is_stopping:
                if dead.name != wire.COMMANDS:
                    self._fork(dead.name)
                self.processes = [each for each in self.processes if each is not dead]
                self.held += [delivery for delivery in dead.deliveries.values() if delivery.unclaimed]
        held, self.held = self.held, []
        for delivery in held:
            self.submit(delivery)


loops = LoopPool()
"""The event loop processes of this worker. Other processes that import this module have none."""
