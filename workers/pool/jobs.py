"""Claims runs for pool processes, in their worker's main process: from messages, or from the lines of a backlog."""

import contextlib
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple
from uuid import UUID, uuid4

from app import errors
from app.dispatch import batching, sweep
from app.dispatch.sweep import Line, Share
from app.messages import Batch, Message, RunReference
from app.runs import attempts

DOUBT_TIME = 5.0
"""Seconds for which a claim without an answer is undone again and again, because PostgreSQL may execute it late."""


class Job(NamedTuple):
    """The claimed runs that one pool process executes in turn."""

    id: UUID
    batch: Batch
    is_single: bool
    """Whether the claim has recorded the start of its only run."""
    claim_id: UUID
    claim: attempts.Claim
    answered_at: float
    """When the claim was answered, on the monotonic clock."""

    @property
    def references(self) -> list[RunReference]:
        return [message.reference for message in self.batch.messages]


class Claimer:
    """The claims of one worker for its pool. One thread makes them, so only one statement is in flight."""

    def __init__(self, worker: str) -> None:
        self.worker = worker
        self.doubtful: dict[UUID, float] = {}
        """The claims that got no answer, and until when to undo them."""

    def claim(self, batches: Sequence[Batch]) -> list[Job]:
        """Return a job for each message, with those of its runs that could be claimed. No run may be here twice."""
        with self._new_claim() as claim_id:
            return self._claim([(batch, len(batch.messages) == 1) for batch in batches], claim_id)

    def pull(self, shares: Mapping[Line, Share]) -> dict[Line, list[Job]]:
        """Return jobs for the places of these lines, as far as they have runs."""
        with self._new_claim() as claim_id:
            taken, claim = sweep.claim(shares, self.worker, claim_id)
            is_outdated = attempts.is_outdated(claim)
            jobs = {}
            for line, messages in taken.items():
                parts = _divide(messages, shares[line])
                if is_outdated:
                    jobs[line] = self._claim(parts, claim_id)
                else:
                    jobs[line] = [_job(batch, claim_id, claim, is_single=is_single) for batch, is_single in parts]
            return jobs

    def undo_doubtful(self) -> None:
        """Requeue the runs of claims that got no answer. They are not repeated, because a lock may block them."""
        for claim_id, until in tuple(self.doubtful.items()):
            attempts.requeue_unstarted(claim_id)
            self.doubtful[claim_id] = min(until, time.monotonic() + DOUBT_TIME)
            if time.monotonic() > until:
                del self.doubtful[claim_id]

    def _claim(self, parts: Sequence[tuple[Batch, bool]], claim_id: UUID) -> list[Job]:
        claims = {}
        for starts in {is_single for _, is_single in parts}:
            messages = [message for batch, is_single in parts if is_single == starts for message in batch.messages]
            claims[starts] = attempts.claim([each.reference for each in messages], self.worker, claim_id, starts=starts)
        return [_job(batch, claim_id, claims[is_single], is_single=is_single) for batch, is_single in parts]

    @contextlib.contextmanager
    def _new_claim(self) -> Iterator[UUID]:
        claim_id = uuid4()
        try:
            yield claim_id
        except errors.Unavailable:
            self.doubtful[claim_id] = math.inf
            raise


def _job(batch: Batch, claim_id: UUID, claim: attempts.Claim, *, is_single: bool) -> Job:
    claimed = replace(batch, messages=tuple(message for message in batch.messages if message.id in claim.runs))
    return Job(uuid4(), claimed, is_single, claim_id, claim._replace(runs=set()), time.monotonic())


def _divide(messages: Sequence[Message], share: Share) -> list[tuple[Batch, bool]]:
    """Return a batch for each place that the runs need, and whether `sweep.claim` has recorded its start."""
    sharing = [message for message in messages if message.is_batchable and share.size > 1]
    parts = [(Batch.of([message]), True) for message in messages if not message.is_batchable or share.size == 1]
    if sharing:
        places = min(share.places - len(parts), len(list(batching.split(sharing, share.size))))
        size = math.ceil(len(sharing) / places)
        parts += [(Batch.of(sharing[first : first + size]), False) for first in range(0, len(sharing), size)]
    return parts
