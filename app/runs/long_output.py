"""The middle of a long output: the parts that have left its excerpt, as compressed plain text.

They are stored together with the parts that replace them, so a reader finds no gap, and a killed job keeps its log.
"""

import gzip
import io
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from sqlalchemy import func, select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, settings
from app.db import shards
from app.messages import RunReference
from app.models import LongOutput
from app.runs import retention

BATCH = 200
"""Rows that one transaction deletes. Each may have megabytes."""

CLOCK_MARGIN = timedelta(minutes=1)
"""The start of an attempt is an estimate, so a row may be older by this much."""


class Stretch(NamedTuple):
    """Consecutive text of the middle."""

    reference: RunReference
    start: int
    size: int
    content: bytes

    @property
    def key(self) -> tuple[UUID, int, int]:
        """Its last number is negative, so that it differs from the key of every part."""
        return self.reference.run, self.reference.attempt, -self.start


def join(reference: RunReference, pieces: Sequence[tuple[int, int, bytes]]) -> Iterator[Stretch]:
    """Combine neighbours among compressed pieces, each given with its start and size."""
    first = 0
    for index, (start, size, _) in enumerate(pieces, 1):
        if index == len(pieces) or pieces[index][0] != start + size:
            begin = pieces[first][0]
            yield Stretch(reference, begin, start + size - begin, b"".join(each[2] for each in pieces[first:index]))
            first = index


def store(session: Session, stretches: Sequence[Stretch]) -> None:
    for reference, start, size, content in stretches:
        values = {"size": size, "content": content, "stored_at": func.now()}
        row = insert(LongOutput).values(
            run_id=reference.run, attempt=reference.attempt, start=start, task_id=reference.task, **values
        )
        replacement = {name: row.excluded[name] for name in values}
        session.execute(row.on_conflict_do_update(constraint="pk_long_output", set_=replacement))


def read(
    session: Session, run_id: UUID, attempt: int, started_at: datetime | None, after: int
) -> Iterator[tuple[int, bytes]]:
    """Yield the start and the text of each stretch that ends after a position."""
    query = select(LongOutput.start, LongOutput.content).order_by(LongOutput.start)
    query = query.where(LongOutput.run_id == run_id, LongOutput.attempt == attempt)
    if started_at:  # a backfill may have given the id of a deleted run to a new one
        query = query.where(LongOutput.stored_at > started_at - CLOCK_MARGIN)
    for start, content in session.execute(query.where(LongOutput.start + LongOutput.size > after)):
        with gzip.open(io.BytesIO(content)) as file:  # `gzip.decompress` copies the rest for each member
            yield start, file.read()


def delete_old(session: Session, now: datetime) -> int:
    """Delete a batch of rows that exceed PUNCTUAL_OUTPUT_DAYS, or the retention of their runs. Return their number."""
    age = timedelta(days=settings.load().PUNCTUAL_OUTPUT_DAYS)
    return db.execute(session, _DELETE_OLD, {"until": now - min(age, retention.max_age() or age)}).rowcount


def delete_excess(session: Session) -> int:
    """Delete a batch of the rows above this shard's share of PUNCTUAL_OUTPUT_MB. Return their number.

    The tasks that use most lose their oldest rows, until they use equally much.
    """
    budget = settings.load().PUNCTUAL_OUTPUT_MB * 10**6 // shards.count()
    if session.scalars(select(func.pg_table_size(LongOutput.__tablename__))).one() <= budget:
        return 0
    usage = session.execute(_USAGE).all()
    deleted = 0
    for index, (task_id, used) in enumerate(usage):
        kept = min(used, budget // (len(usage) - index))
        budget -= kept
        if used > kept and deleted < BATCH:
            deleted += db.execute(session, _DELETE_OF_TASK, {"task_id": task_id, "excess": used - kept}).rowcount
    return deleted


_USAGE = text("SELECT task_id, sum(octet_length(content)) AS used FROM long_output GROUP BY task_id ORDER BY used")

_DELETE_OLD = text(f"""
    DELETE FROM long_output WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM long_output WHERE stored_at < :until ORDER BY stored_at LIMIT {BATCH}
    ))
""")  # noqa: S608 - a constant

_DELETE_OF_TASK = text(f"""
    DELETE FROM long_output WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM (
            SELECT ctid, sum(octet_length(content)) OVER (ORDER BY stored_at ROWS UNBOUNDED PRECEDING)
                - octet_length(content) AS older
            FROM long_output WHERE task_id = :task_id ORDER BY stored_at LIMIT {BATCH}
        ) AS oldest
        WHERE older < :excess
    ))
""")  # noqa: S608 - a constant
