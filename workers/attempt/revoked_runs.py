"""Cancels the runs that somebody has revoked with Celery's tools."""

from collections.abc import Collection, Iterable
from functools import partial
from uuid import UUID

from celery.worker import state
from sqlalchemy import select

from app import db
from app.access.actors import Actor
from app.enums import Role, Via
from app.models import Run
from app.runs import cancelling
from workers.attempt import write_queue

ACTOR = Actor(id=str(Via.CELERY), name="revoke", role=Role.OPERATOR, via=Via.CELERY)


def cancel(run_ids: Collection[UUID], *, interrupts: bool) -> list[UUID]:
    """Cancel the waiting runs, and with `interrupts` the running ones too. Return the runs that continue."""
    # in the order of their ids, because all workers do this at once
    query = select(Run).where(Run.id.in_(run_ids)).order_by(Run.id).with_for_update()
    with db.transaction(ACTOR) as session:
        runs = session.scalars(query).all()
        chosen = [run for run in runs if not run.finished_at and (interrupts or cancelling.is_waiting(run))]
        cancelling.cancel_locked(session, db.now(session), chosen)
        spared = [run.id for run in runs if not run.finished_at and not run.cancel_reason]
        settled = {run.id for run in runs}.difference(spared)
    for run_id in settled:  # PostgreSQL decides from now on, and somebody may retry the run
        state.revoked.discard(str(run_id))
    return spared


def cancel_remembered(run_ids: Iterable[UUID], *, is_claimed: bool) -> set[UUID]:
    """Queue the cancellation of the runs that this worker knows as revoked, and return them.

    They were revoked before they existed, or so recently that PostgreSQL does not show it yet. Unless this worker
    has just claimed them, they may have started before their revocation, and must not be interrupted.
    """
    if not state.revoked:
        return set()
    revoked = {run for run in run_ids if str(run) in state.revoked}
    if revoked:
        write_queue.put(partial(cancel, revoked, interrupts=is_claimed))
    return revoked
