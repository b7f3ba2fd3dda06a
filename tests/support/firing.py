"""Functions that create due tasks, and do a beat's work without waiting for its turns."""

from datetime import timedelta
from uuid import uuid4

from sqlalchemy import select, text, update

from app import db
from app.dispatch import firing, sweep
from app.models import Node, Run, Task
from app.runs import attempts
from app.tasks import lifecycle
from beat.chores import upkeep

fire = firing.fire


def find_lines(queue="default"):
    return sweep.Search().find_lines([queue])


def sweep_all(queue="default", worker="one@host"):
    """Return the messages that a worker with much room claims, however recently they were sent."""
    shares = {line.key: sweep.Share(10_000) for line in find_lines(queue)}
    return list(sweep.claim(shares, worker, uuid4())[1].runs.values())


def sweep_and_return(queue="default"):
    """Like `sweep_all`, but leave the runs unclaimed."""
    claim_id = uuid4()
    shares = {line.key: sweep.Share(10_000) for line in find_lines(queue)}
    _, claim = sweep.claim(shares, "one@host", claim_id)
    attempts.requeue_unstarted(claim_id)
    return list(claim.runs.values())


def compute_rollups():
    """Create the rollups, in as many turns of the chore as a slow machine needs."""
    while upkeep.update_rollups().more:
        pass


def now():
    with db.transaction() as session:
        return db.now(session)


def trust_clock():
    """Add a beat that agrees with PostgreSQL's clock, so that tasks still fire after a test has moved it ahead."""
    with db.transaction() as session:
        session.add(Node(name="beat", kind="beat", started_at=now(), seen_at=now() + timedelta(days=1), details={}))


def make(fields, at=None, **changed):
    """Create a task as if it had been created at `at`."""
    with db.transaction() as session:
        return lifecycle.create(session, at or now(), fields(**changed))


def make_due(task, ago=timedelta(0)):
    """Set the next slot of the task to `ago` before now, and return it."""
    slot = now() - ago
    with db.transaction() as session:
        session.execute(update(Task).where(Task.id == task.id).values(next_run_at=slot))
    return slot


def every(seconds, ago):
    """Return an interval schedule whose first slot was `ago` seconds ago."""
    anchor = now() - timedelta(seconds=ago)
    return {"type": "interval", "every": seconds, "anchor": anchor.isoformat()}


def recorded(task):
    with db.transaction() as session:
        runs = session.scalars(select(Run).where(Run.task_id == task.id).order_by(Run.scheduled_for))
        return list(runs)


def reread(task):
    with db.transaction() as session:
        return session.get_one(Task, task.id)


def copy_runs(session, copies):
    """Add copies of each run, each 1 ms later than the one before."""
    session.execute(
        text("""
            INSERT INTO runs SELECT copy.* FROM runs r, generate_series(1, :copies) n, jsonb_populate_record(
                r, jsonb_build_object('id', gen_random_uuid(), 'scheduled_for', r.scheduled_for + n * interval '1 ms')
            ) AS copy
        """),
        {"copies": copies},
    )
