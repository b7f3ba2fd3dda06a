"""Renews the leases of a worker's attempts, and stops those that are cancelled or lost."""

import logging
import time
from collections.abc import Mapping
from typing import Any

from celery.worker.control import control_command

from app import db
from app.broker import lost_attempts
from app.enums import Reason
from app.messages import RunReference
from app.runs import attempts
from app.runs.attempts import Verdict
from workers.event_loop.parent.pool import loops
from workers.pool import requests
from workers.pool.intake import intake
from workers.pool.interruptions import interruptions

MAX_CLAIM_TIME = 15.0
"""Seconds for which an unknown attempt may belong to a claim that has not reached its process yet."""

log = logging.getLogger(__name__)


def beat(worker: str) -> None:
    """Send one heartbeat, from the beginning of a claim on.

    Its thread does nothing else and has its own connection, so that no lock delays it.
    """
    active = requests.active()
    references = [*requests.current_runs(active), *loops.in_hand()]
    is_claiming = bool(intake.reserved) or loops.is_claiming
    if references or is_claiming or any(isinstance(each, requests.PoolRequest) for each in intake.busy()):
        interrupt(attempts.renew(worker, references))
        attempts.record_starts(requests.current_runs(request for request in active if not request.job.is_single))


def interrupt(verdicts: Mapping[RunReference, Verdict]) -> None:
    """Stop the attempts that this worker must not keep."""
    if unwanted := {reference: verdict for reference, verdict in verdicts.items() if verdict != Verdict.KEEP}:
        loops.interrupt(unwanted)
        interruptions.apply(unwanted)


@control_command(name=lost_attempts.COMMAND, visible=False)  # type: ignore[untyped-decorator]
def stop_attempts(_state: Any, references: list[Any]) -> None:
    """Stop attempts that a beat has declared lost."""
    interrupt({RunReference.decode(reference): Verdict.LOST for reference in references})


class ForgottenAttempts:
    """Ends attempts that this worker has claimed but does not execute, because its heartbeats would keep them forever.

    This happens if a process dies during a claim or before it begins a job, or if an outcome cannot be recorded.
    """

    def __init__(self, worker: str) -> None:
        self.worker = worker
        self.unknown_since: dict[RunReference, float] = {}

    def check(self) -> None:
        jobs = [request.job for request in intake.busy() if isinstance(request, requests.PoolRequest)]
        known = {*(each for job in jobs for each in job.references), *loops.references()}
        is_claiming = bool(intake.reserved) or loops.is_claiming
        if not (known or is_claiming):  # then there are no heartbeats, and the leases expire
            return
        with db.lookups() as session:
            unknown, now = attempts.held_by(session, self.worker) - known, time.monotonic()
        # An attempt must be unknown twice, because it may have begun or ended between the two readings.
        self.unknown_since = {each: self.unknown_since.get(each, now) for each in unknown}
        timeout = MAX_CLAIM_TIME if is_claiming else 0
        forgotten = [
            attempts.Failure(reference=each, reason=Reason.LOST, error=attempts.LOST_ERROR, worker=self.worker)
            for each, since in self.unknown_since.items()
            if now - since > timeout
        ]
        if states := attempts.finish(forgotten):
            log.warning("no process executes %d runs of this worker, they count as lost", len(states))
