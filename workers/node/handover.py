"""Passes work from other threads to the worker's main thread, which alone may use the pool."""

import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import kombu
from celery.worker import state
from kombu.serialization import dumps

from app.broker import envelopes
from app.messages import BrokerMessage, LineKey
from app.runs import attempts
from workers.attempt import revoked_runs, write_queue
from workers.celery_internals import pool_internals
from workers.celery_internals.threads import main_steps
from workers.pool.intake import intake
from workers.pool.jobs import Job
from workers.pool.requests import PoolRequest


class Handover:
    """It is closed when the worker stops, because Celery's pool takes no job then."""

    def __init__(self, consumer: Any, execute: Callable[[Any], None]) -> None:
        """`execute` is Celery's function that passes a message to the pool."""
        self.consumer = consumer
        self.execute = execute
        self.lock = threading.Lock()
        self.is_open = False

    # On other threads

    def call(self, step: Callable[[], object]) -> bool:
        """Let the main thread call this at once. Return False if it will not."""
        with self.lock:
            if not self.is_open:
                return False
            main_steps.add(step)
        return True

    def drop(self, requests: Sequence[PoolRequest]) -> None:
        for request in requests:
            self.call(request.drop)

    def start_in_pool(self, jobs: Sequence[tuple[Job, PoolRequest | None]], places: Sequence[LineKey]) -> None:
        """Start jobs in reserved processes, each with its message if it has one."""
        start = partial(self._start_in_pool, jobs, places)
        if places and not self.call(start):
            intake.place([], places)
            for job, _ in jobs:
                _requeue(job)

    def _as_received(self, batch: BrokerMessage) -> kombu.Message:
        """Return a message for pulled runs, so that they have the same events as all others."""
        body, headers = envelopes.envelope(batch, self.consumer.hostname)
        content_type, encoding, payload = dumps(body, serializer="json")
        delivery_info = {"exchange": "", "routing_key": batch.route}
        return kombu.Message(
            payload, content_type=content_type, content_encoding=encoding, headers=headers, delivery_info=delivery_info
        )

    # On the main thread

    def open(self, hub: Any) -> None:
        hub.on_tick.add(self._use_free_processes)
        intake.count_processes = partial(pool_internals.count_ready, self.consumer.pool)
        self.is_open = True

    def close(self) -> None:
        """Requeue the claimed runs that no process has received."""
        with self.lock:
            self.is_open = False
        intake.close()
        main_steps.call_all()
        for request in intake.busy():
            if isinstance(request, PoolRequest) and pool_internals.withdraw(self.consumer.pool, request):
                _requeue(request.job)
                request.drop()

    def _use_free_processes(self) -> None:
        """Called before each wait of Celery's event loop."""
        while call := intake.next_call():
            self.execute(call)
            main_steps.wake()  # the pool may have had its part of this turn already
        if intake.has_waiting_runs and intake.free():
            intake.wakes_sweep.set()

    def _start_in_pool(self, jobs: Sequence[tuple[Job, PoolRequest | None]], places: Sequence[LineKey]) -> None:
        requests = []
        try:
            for claimed, received in jobs:
                job = _without_revoked(claimed)
                if not self.is_open:
                    _requeue(job)
                elif job.batch.messages:
                    requests.append(self._attach(job, received))
                elif received is not None:
                    received.drop()
        finally:
            intake.place(requests, places)
        for request in requests:
            request.acknowledge()  # from the claim on, the lease protects the runs
            self.execute(request)

    def _attach(self, job: Job, request: PoolRequest | None) -> PoolRequest:
        if request is None:
            request = self.consumer.make_request(self._as_received(job.batch), _ignore, _ignore)
            self.consumer.process_checks.note_message()
        state.task_reserved(request)
        request.job = job
        return request


def _without_revoked(job: Job) -> Job:
    """Cancel the revoked runs of a job before their start, and return the rest."""
    revoked = revoked_runs.cancel_remembered((message.id for message in job.batch.messages), is_claimed=True)
    if not revoked:
        return job
    references = [reference for reference in job.references if reference.run in revoked]
    write_queue.put(partial(attempts.requeue_unstarted, job.claim_id, references))  # this ends a cancelled run
    others = tuple(message for message in job.batch.messages if message.id not in revoked)
    return job._replace(batch=replace(job.batch, messages=others))


def _requeue(job: Job) -> None:
    write_queue.put(partial(attempts.requeue_unstarted, job.claim_id, job.references))


def _ignore(*_: Any) -> None:
    """Replace the acknowledgement of a message that did not come from the broker."""
