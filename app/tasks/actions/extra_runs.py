"""Starts runs outside a task's schedule: one by hand, or those of past slots."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, queries
from app.access import actors, audit_log
from app.dispatch import followers, wakeup
from app.enums import Action, Role, Trigger
from app.models import Run, Task
from app.runs import transitions
from app.tasks import locking
from app.tasks.checks import arguments
from app.tasks.checks import waits as wait_checks
from app.tasks.fields import run_masks
from app.tasks.timing import chains, upcoming


def run(
    session: Session,
    now: datetime,
    task_id: UUID,
    args: list[Any] | None,
    kwargs: dict[str, Any] | None,
    *,
    shown: Run | Task | None = None,
) -> Run:
    """Start a run now, with the given arguments or those of the task.

    Raise Forbidden if an actor below the role `editor` gives arguments, because they decide what a worker executes.
    Raise Invalid if the arguments do not fit the target. Their masks stand for the secrets of `shown`, if given.
    If `shown` is a run, the new run repeats it, and so gets its original time and its upstream result.
    """
    arguments_: dict[str, Any] = {
        name: value for name, value in (("args", args), ("kwargs", kwargs)) if value is not None
    }
    actor = actors.current(session)
    if arguments_ and actor is not None and not actor.role.includes(Role.EDITOR):
        raise errors.Forbidden(f"Giving args or kwargs requires the role editor. Your key has the role {actor.role}.")
    task = locking.lock(session, task_id)
    if arguments_:
        arguments_ = run_masks.restore(session, arguments_, task, shown)
        call = {**arguments.fields_to_check(arguments_, task), "may_omit": False}
        arguments.check(session, [call], lambda by_index: by_index[0])
    else:
        arguments.require_complete(session, task, "Give args or kwargs for this run, which requires the role editor.")
    # if one of the two is given, the run keeps both, because the target of the task may change before it is sent again
    own: dict[str, Any] = {"args": None, "kwargs": None}
    if arguments_:
        own = {"args": task.args, "kwargs": task.kwargs} | arguments_
        own["kwargs"] = wait_checks.approve_run(session, task, own["args"], own["kwargs"])
    repeated = shown if isinstance(shown, Run) else None
    started_by = actor.name if actor else None
    new_run = transitions.record_manual(session, now, task, **own, started_by=started_by, repeated=repeated)
    audit_log.record(session, now, Action.RUN, [task], [(None, {"run": str(new_run.id), **arguments_})])
    wakeup.send(session, task.bucket, new_run.id)
    started = session.scalars(select(Run).where(Run.id == new_run.id, Run.scheduled_for == new_run.slot)).one()
    if repeated:
        _inherit_cause(session, started, repeated)
    return started


def _inherit_cause(session: Session, new: Run, repeated: Run) -> None:
    """Copy the upstream result, if the actor may read it. The new arguments could send it anywhere."""
    # read again under the task's lock, because a change of the schedule may just have removed the result
    session.refresh(repeated, ["handover"])
    if queries.cause(session, repeated):
        new.caused_by, new.handover = repeated.caused_by, repeated.handover
        session.flush()


def backfill(
    session: Session, now: datetime, task_id: UUID, slots: Sequence[datetime], run_id: UUID | None = None
) -> int:
    """Run the given past slots that have not run yet. Return their number.

    `publish_pending` sends them. The overlap policy does not apply, because a backfill must fill every slot.
    `run_id` is the id of the skipped run of a single slot, because that of a manual run cannot be computed.
    """
    task = locking.lock(session, task_id)
    planned = upcoming.planned_times(task, now, slots)
    new = [
        transitions.NewRun(
            id=run_id or transitions.make_run_id(task.id, slot),
            task=task,
            slot=slot,
            planned_for=planned.get(slot),
            trigger=Trigger.BACKFILL,
        )
        for slot in slots
    ]
    count = len(transitions.record(session, now, new, replaces_skipped=True))
    if chains.predecessors(session, task):  # only for an actor who can read the past results
        followers.save_past_causes(session, task, slots)
    audit_log.record(session, now, Action.BACKFILL, [task], [(None, {"runs": count})])
    return count
