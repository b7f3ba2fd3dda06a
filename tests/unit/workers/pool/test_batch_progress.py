"""The shared memory in which a pool process notes the progress of its batch."""

import os
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from workers.pool import batch_progress


def test_a_reader_never_sees_a_partly_written_page():
    """Read the page at every point at which the writing process could be interrupted."""
    batch, at = uuid4(), datetime(2026, 6, 1, 12, tzinfo=UTC)
    page = batch_progress.own_page()
    page.open(batch, 1.0)
    page.begin(-1, at)
    seen = []

    class ReadingNumber:
        """A number that reads the page whenever it is converted for writing."""

        def __init__(self, number):
            self.number = number

        def __index__(self):
            progress = batch_progress.read(batch, os.getpid())
            seen.append((progress.next, progress.started_position, progress.started_at))
            return self.number

    try:
        page.set_next(ReadingNumber(7), 1.0)
        page.begin(ReadingNumber(7), at + timedelta(seconds=1))
        page.set_next(ReadingNumber(8), 1.0)
        page.begin(ReadingNumber(8), at + timedelta(seconds=2))
    finally:
        page.close()
    first = at + timedelta(seconds=1)
    assert seen == [(-1, -1, at), (7, -1, at), (7, 7, first), (8, 7, first)]
