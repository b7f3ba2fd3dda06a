"""Chooses the next runs of a worker: fresh runs come by message, and a backlog is pulled from PostgreSQL.

One thread makes the statements. Celery's main thread starts the runs, because only that thread may use the pool.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any
from uuid import UUID

from app import clock, errors, messages, settings
from app.broker.celery_app import celery_app
from app.dispatch import sweep
from app.dispatch.sweep import OVERDUE_AFTER, Line
from workers.attempt import task_class
from workers.attempt.kept_connections import kept_connections
from workers.event_loop.parent.pool import loops
from workers.node import announcements
from workers.node.handover import Handover
from workers.pool.backlog import Backlog
from workers.pool.intake import Intake, line_of
from workers.pool.jobs import Claimer, Job

MIN_INTERVAL = 0.05
"""Seconds between two searches for lines at least."""

BUSY_INTERVAL = 0.2
"""Seconds between two searches while runs wait."""

IDLE_INTERVAL = 1.0
"""Seconds between two searches while no run waits."""


class Sweeper:
    """The claims for the pool of one worker, and its search for runs that no message has started."""

    def __init__(self, worker: str, intake: Intake, handover: Handover, unavailable: Collection[str] = ()) -> None:
        self.unavailable = unavailable
        """The worker's queues that the broker refuses, for example because their node is down."""
        self.intake = intake
        self.claimer = Claimer(worker)
        self.handover = handover
        self.backlog = Backlog()
        self.searches = sweep.Search()
        self.searched_at = -math.inf
        self.interval = IDLE_INTERVAL
        self.search_time = 0.0
        """The duration of the last search. The pause after it is as long, so that claims get half of the time."""

    def step(self) -> None:
        """Do the due work, and wait for more."""
        self.intake.wakes_sweep.clear()  # first, because work may arrive meanwhile
        self.turn()
        self.intake.wakes_sweep.wait(self._search_at() - clock.monotonic())

    def turn(self) -> None:
        try:
            kept_connections.open()
            if clock.monotonic() >= self._search_at():
                self.search()
            self._serve_pool()
        except errors.Unavailable:
            self.intake.can_claim, self.interval = False, 0.0
            raise
        self.intake.can_claim = True
        self.intake.backlog = self.backlog.count_jobs()

    def _search_at(self) -> float:
        return self.searched_at + max(self.search_time, self.interval)

    def search(self) -> None:
        """Find the lines, and offer the overdue ones to the event loops."""
        self.claimer.ids.undo_doubtful()
        queues = {*announcements.queues(), *self.unavailable} - settings.load().external_queues
        began = clock.monotonic()
        try:
            lines = [line for line in self.searches.find_lines(queues) if celery_app.tasks.get(line.target)]
        finally:
            self.searched_at = clock.monotonic()
            self.search_time = self.searched_at - began
        self.backlog.update([line for line in lines if not _needs_loop(line)])
        is_busy = any((line.now - line.first_sent_at).total_seconds() > MIN_INTERVAL for line in lines)
        self.interval = BUSY_INTERVAL if is_busy else IDLE_INTERVAL
        if self.searches.last_hosts:  # further hosts wait
            self.interval = MIN_INTERVAL
        if self.handover.is_open:
            loops.offer([line for line in lines if _needs_loop(line) and line.first_sent_at < line.now - OVERDUE_AFTER])

    def _serve_pool(self) -> None:
        backlog = self.backlog
        if backlog.lines and self.intake.free():
            backlog.begin_to_pull()
        self.handover.drop(self.intake.take(lambda request: backlog.covers(request.name, request.keys[0])))
        # during a backlog, only the messages of canaries get a process, because these are never pulled
        waiting = [each for each in tuple(self.intake.messages) if not backlog.lines or each.name == messages.CANARY]
        if waiting:
            self._claim_messages(waiting)
        if backlog.lines:
            self._pull()

    def _claim_messages(self, waiting: Sequence[Any]) -> None:
        # a message may arrive twice, and one claim would grant its runs to both
        distinct = defaultdict(list)
        runs: set[UUID] = set()
        for request in waiting:
            if runs.isdisjoint(ids := {key.run for key in request.keys}):
                distinct[line_of(request)].append(request)
            runs |= ids
        places = self.intake.reserve({line: len(requests) for line, requests in distinct.items()})
        chosen = [distinct[line].pop(0) for line in places]
        requests = self.intake.take(chosen.__contains__)
        jobs: list[Job] = []
        try:
            jobs = self.claimer.claim([request.keys for request in requests])
        finally:  # after an error, the runs are pulled later
            self.handover.drop(requests[len(jobs) :])
            self.handover.start_in_pool(list(zip(jobs, requests, strict=False)), places)

    def _pull(self) -> None:
        backlog = self.backlog
        places = self.intake.reserve(backlog.wanted())
        if not places:
            return
        jobs: dict[Line, list[Job]] = {}
        try:
            shares = backlog.share(places)
            jobs = self.claimer.pull(shares)
        finally:
            self.handover.start_in_pool([(job, None) for of_line in jobs.values() for job in of_line], places)
        for line, share in shares.items():
            taken = [message for job in jobs.get(line, ()) for message in job.batch.messages]
            backlog.singles.discard(line.key)
            if taken and not any(message.is_batchable for message in taken):
                backlog.singles.add(line.key)
            if len(jobs.get(line, ())) < share.places or line.runs <= min(len(taken), sweep.MAX_COUNT - 1):
                backlog.lines.remove(line)  # it is empty, until the next search finds newer runs
        self.interval = MIN_INTERVAL


def _needs_loop(line: Line) -> bool:
    return uses_loop(line.target, line.queue)


def uses_loop(target: str, queue: str) -> bool:
    """Return whether this worker executes such runs on an event loop, by message and by pull."""
    task = celery_app.tasks[target]
    has_loops = loops.size > 0 and queue != messages.CALLS_QUEUE
    return has_loops and (task_class.is_async(task) or task_class.is_supervised(task))
