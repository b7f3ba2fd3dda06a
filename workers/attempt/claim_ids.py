"""The ids of a process's claims, and the undoing of claims that got no answer."""

import contextlib
import math
import time
from collections.abc import Iterator
from uuid import UUID, uuid4

from app.runs import attempts

DOUBT_TIME = 5.0
"""Seconds for which a claim without an answer is undone again and again, because PostgreSQL may execute it late."""


class ClaimIds:
    """Only the thread that claims may call its methods."""

    def __init__(self) -> None:
        self.doubtful: dict[UUID, float] = {}
        """The claims that got no answer, and until when to undo them."""

    @contextlib.contextmanager
    def new(self) -> Iterator[UUID]:
        """Yield the id for a claim. After an exception, none of its runs may start."""
        claim_id = uuid4()
        try:
            yield claim_id
        except Exception:
            self.doubtful[claim_id] = math.inf
            raise

    def undo_doubtful(self) -> None:
        """Requeue the runs of claims that got no answer. They are not repeated, because a lock may block them."""
        for claim_id, until in tuple(self.doubtful.items()):
            attempts.requeue_unstarted(claim_id)
            self.doubtful[claim_id] = min(until, time.monotonic() + DOUBT_TIME)
            if time.monotonic() > until:
                del self.doubtful[claim_id]
