"""Runs that wait in PostgreSQL for a place on an event loop, because their host or target has all that it may have.

Their messages would block the queue for all other runs. So a worker acknowledges them, and the runs stay queued without
a message. Any worker of the queue fetches them once it has room.
"""

from collections.abc import Collection, Mapping

from sqlalchemy import DateTime, Text, func, text, update

from app import db
from app.db import run_conditions
from app.dispatch import outbox
from app.enums import CLAIMABLE, RunState
from app.messages import Message, RunReference
from app.models import Run

Line = tuple[str, str]
"""A queue, and the host or target for which runs wait in it."""


def add(resources: Mapping[RunReference, str]) -> None:
    """Let unclaimed runs wait for these hosts or targets."""
    sent_at = (reference.sent_at for reference in resources)
    _ADD(run_conditions.attempts_values(list(resources), resource=resources.values(), sent_at=sent_at))


def find(queues: Collection[str]) -> list[Line]:
    """Return the lines in which runs of these queues wait."""
    return _FIND({"queues": list(queues)})


def fetch(places: Mapping[Line, int]) -> list[Message]:
    """Return so many of the oldest runs of each line. If nobody claims them soon, `publish_pending` sends them."""
    queues, resources = zip(*places, strict=True)
    values = db.table_values("free", queue=queues, resource=resources, places=places.values())
    with db.lookups() as session:
        return outbox.reserve_locked(session, db.execute(session, _LOCK_OLDEST, values), overflow=Run.overflow)


# SQL statements, built once at import.
_added = run_conditions.attempts_table(resource=Text(), sent_at=DateTime(timezone=True))
_ADD = db.DriverStatement(
    update(Run)
    .where(run_conditions.is_in_with_state(_added, CLAIMABLE))
    .values(
        state=RunState.QUEUED,
        overflow=_added.c.resource,
        published_at=func.coalesce(Run.published_at, _added.c.sent_at, func.statement_timestamp()),
    )
    .returning(Run.id)
)

# The recursion jumps from one name to the next in the index, because DISTINCT would read all waiting runs.
_FIND = db.DriverStatement(
    text("""
        WITH RECURSIVE lines (queue, resource) AS (
            SELECT unnest(CAST(:queues AS text[])), ''
            UNION ALL
            SELECT queue, (
                SELECT overflow FROM runs
                WHERE runs.queue = lines.queue AND overflow > resource AND state = 'queued'
                ORDER BY overflow LIMIT 1
            )
            FROM lines WHERE resource IS NOT NULL
        )
        SELECT queue, resource FROM lines WHERE resource <> ''
    """)
)

_LOCK_OLDEST = text("""
    SELECT id, scheduled_for
    FROM unnest(CAST(:free_queue AS text[]), CAST(:free_resource AS text[]), CAST(:free_places AS integer[]))
        AS free (queue, resource, places),
    LATERAL (
        SELECT id, scheduled_for FROM runs
        WHERE runs.queue = free.queue AND overflow = resource AND state = 'queued'
        ORDER BY scheduled_for LIMIT places FOR UPDATE SKIP LOCKED
    ) AS oldest
""")
