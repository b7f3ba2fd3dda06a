"""Celery's commands `revoke` and `terminate`, which Flower sends too. They cancel runs in PostgreSQL.

Celery itself only remembers the id of a message. But a run may start from another message or without any, and on a
worker that has started since.
"""

from collections.abc import Collection
from functools import partial
from typing import Any
from uuid import UUID

from celery import states
from celery.backends.rpc import RPCBackend
from celery.utils.functional import maybe_list
from celery.worker import control, state

from app import json_values
from workers.attempt import revoked_runs, write_queue
from workers.celery_internals.requests import RunRequest
from workers.celery_internals.threads import broker_steps

CHECK_INTERVAL = 1.0
"""Seconds between two checks whether the attempt of a revoked run has ended."""

WAITING_STATES = frozenset({states.PENDING, states.RECEIVED, states.RETRY, states.REJECTED})
"""The states that a revocation may overwrite in a result backend."""


@control.control_command(variadic="task_id", signature="[id1 [id2 [... [idN]]]]")  # type: ignore[untyped-decorator]
def revoke(panel: Any, task_id: Any, **options: Any) -> Any:
    """Cancel runs, and revoke ordinary calls, by their ids. Only `terminate` interrupts an attempt."""
    ids = {str(each) for each in maybe_list(task_id) or ()}
    runs = _runs_of(ids)
    interrupts = bool(options.get("terminate"))
    state.revoked.update([*ids, *map(str, runs)])  # a claim may come before the write
    write_queue.put(partial(_cancel, panel.consumer, runs, interrupts=interrupts))
    celery_ids = [each for each in ids if _needs_celery(each)]
    reply = control.revoke(panel, celery_ids, **options)
    if not isinstance(backend := panel.app.backend, RPCBackend):  # only the caller receives its states
        running = {request.id for request in state.active_requests}
        for celery_id in set(celery_ids) - running:
            broker_steps.add(partial(_store_revoked, backend, celery_id))
    return reply if interrupts else control.ok(f"tasks {ids} flagged as revoked")


@control.control_command(  # type: ignore[untyped-decorator]
    variadic="task_id", args=[("signal", str)], signature="<signal> [id1 [id2 [... [idN]]]]"
)
def terminate(panel: Any, signal: str, task_id: Any, **_: Any) -> Any:
    """Cancel runs, and terminate ordinary calls, by their ids."""
    return revoke(panel, task_id, terminate=True, signal=signal)


def _needs_celery(celery_id: str) -> bool:
    """Return whether this worker has an ordinary call or running runs with this id.

    For any other id, Celery would only declare a queue of results, which `deploy/permissions` forbids.
    """
    request = state.requests.get(celery_id)
    return request is not None and (request in state.active_requests or not isinstance(request, RunRequest))


def _store_revoked(backend: Any, celery_id: str) -> None:
    """Do this on the broker thread, because a silent backend would block the pool on the main thread."""
    if backend.get_state(celery_id) in WAITING_STATES:
        backend.mark_as_revoked(celery_id, reason="revoked", store_result=True)


def _runs_of(celery_ids: set[str]) -> set[UUID]:
    """Return the runs that these ids may stand for: the runs with these ids, and those of batches in this worker."""
    runs = set(json_values.parse_ids(celery_ids).values())  # an ordinary call may have any id
    for request in tuple(state.reserved_requests):
        if isinstance(request, RunRequest) and request.id in celery_ids:
            runs.update(request.run_ids())
    return runs


def _cancel(consumer: Any, runs: Collection[UUID], *, interrupts: bool) -> None:
    if running := revoked_runs.cancel(runs, interrupts=interrupts):  # check them again, to cancel their retries
        check = partial(_cancel, consumer, running, interrupts=False)
        consumer.handover.call(partial(consumer.main_hub.call_later, CHECK_INTERVAL, write_queue.put, check))
