"""The claims of connected apps. Of all copies of a message, only the one with the first claim executes.

The id of a claim begins with the position of its message in the attempt, see `punctual.celery.shared.claims`. So
the message of a `self.retry` takes the attempt over from earlier messages, and its copies cannot.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import func, select, text, update
from sqlalchemy.orm import Session

from app import clock, db, settings
from app.db import run_conditions
from app.enums import CLAIMABLE, Reason, RunState, TaskState
from app.messages import MAX_TIMEOUT, RunReference
from app.models import Run, Task
from app.runs import admission, attempts, expiry, slow_claims
from app.runs.apps import resends
from app.runs.attempts import external
from punctual.celery.shared import claims
from punctual.celery.shared.claims import Answer

STOPPED_ERROR = {"type": "Cancelled", "message": "The run was cancelled before its next try.", "traceback": None}


class AppClaim(NamedTuple):
    """The request of an app to execute a message."""

    id: UUID
    reference: RunReference
    target: str | None = None
    """The task that the message calls."""
    continues: bool = False
    """Whether the app sent the message itself, during the attempt."""
    is_member: bool = False
    """Whether the message belongs to a canvas, whose members execute beside each other."""
    has_started: bool = False
    """Whether the app executes the message already, because it got no answer."""
    is_updated: bool = False
    """Whether the answer brings the present arguments."""

    @property
    def version(self) -> int | None:
        """The version that the task must have, if any. A change does not affect an attempt that has begun."""
        if self.continues or self.has_started or self.reference.is_sent_by_app or self.is_updated:
            return None
        return self.reference.version


class _Grant(NamedTuple):
    must_stop: bool
    is_current: bool
    limit: str | None
    """The limit of the run, if the claim has started its attempt."""
    at: datetime


def decide(wanted: Sequence[AppClaim], worker: str) -> dict[UUID, Answer]:
    """Grant or refuse claims, in separate transactions. Repeating this does no harm.

    A claim gets no answer if the settings of this process lack the queue of its run.
    """
    # Waiting for one run while holding others could deadlock with a report. So locked runs are claimed one by one.
    granted = _grant(_CLAIM_UNLOCKED, wanted, worker) if len(wanted) > 1 else {}
    answers = {}
    for claim in wanted:
        if claim.id not in granted:
            granted |= _grant(_CLAIM, [claim], worker)
        if claim.id not in granted:
            if refusal := _refusal(claim):
                answers[claim.id] = refusal
        elif granted[claim.id].must_stop and not claim.has_started:
            answers[claim.id] = _cancel(claim.reference)
        elif not granted[claim.id].is_current:  # a repetition, and the answer with the new arguments may be lost
            answers[claim.id] = Answer.OUTDATED
        else:
            answers[claim.id] = Answer.GRANTED
    return answers


def _grant(statement: db.DriverStatement, wanted: Sequence[AppClaim], worker: str) -> dict[UUID, _Grant]:
    """Return the claims that hold their attempts now, by id."""
    values = run_conditions.attempts_values(
        [claim.reference for claim in wanted],
        claim=(claim.id for claim in wanted),
        lowest=(claims.id_range(claim.id)[0] for claim in wanted),
        version=(claim.version for claim in wanted),
        sent_at=(claim.reference.sent_at for claim in wanted),
        continues=(claim.continues for claim in wanted),
        is_member=(claim.is_member for claim in wanted),
        target=(claim.target for claim in wanted),
        has_started=(claim.has_started for claim in wanted),
        # other members may still wait in a queue when this one has ended
        lease=(external.MAX_BACKLOG if claim.is_member else external.lease() for claim in wanted),
    )
    started = clock.monotonic()
    rows = statement(values | {"worker": worker, "external_queues": list(settings.load().external_queues)})
    granted = {claim_id: _Grant(*columns) for claim_id, *columns in rows}
    if grants := list(granted.values()):
        slow_claims.count_starts((grant.limit for grant in grants), grants[0].at, clock.monotonic() - started)
    return granted


def _refusal(claim: AppClaim) -> Answer | None:
    reference = claim.reference
    columns = Run.state, Run.attempt, Run.target, Run.queue, Task.version, expiry.IS_EXPIRED.label("is_expired")
    query = select(*columns).outerjoin(Task, Task.id == Run.task_id)
    with db.statement() as session:
        run = session.execute(query.where(Run.id == reference.run, Run.scheduled_for == reference.slot)).one_or_none()
    if run is None or run.is_expired or run.state in {RunState.CANCELLED, RunState.SKIPPED}:
        return Answer.CANCELLED
    if claim.is_member:  # the run fails with the first member that fails, but a chord waits for the others
        return Answer.GRANTED
    if run.attempt != reference.attempt or run.state not in CLAIMABLE | {RunState.RUNNING}:
        return Answer.TAKEN
    # a run that has followed its task to Punctual's own workers has another target
    if run.queue not in settings.load().external_queues and (claim.continues or claim.target == run.target):
        return None
    if run.state in CLAIMABLE and claim.version not in {None, run.version}:
        return Answer.OUTDATED
    return Answer.TAKEN


def _cancel(reference: RunReference) -> Answer:
    """End a run that was cancelled, or whose task was deleted, while its next message waited."""
    with db.transaction() as session:
        reason = func.coalesce(Run.cancel_reason, Reason.TASK_DELETED)
        is_running = (*run_conditions.is_attempt(reference), Run.state == RunState.RUNNING)
        session.execute(update(Run).where(*is_running).values(cancel_reason=reason))
        _end_cancelled(session, reference)
    return Answer.CANCELLED


def _end_cancelled(session: Session, reference: RunReference) -> None:
    attempts.finish_in(session, [attempts.Failure(reference=reference, reason=Reason.ERROR, error=STOPPED_ERROR)])


def end_claim(session: Session, reference: RunReference, claim_id: UUID) -> None:
    """Record that an execution has ended, and that the next message of its attempt waits, such as a `self.retry`.

    Until that message is claimed, a cancellation ends the run at once. This ends a run that is cancelled already.
    """
    cancel_reason = session.scalar(
        update(Run)
        .where(*run_conditions.is_attempt(reference), Run.state == RunState.RUNNING, Run.claim_id == claim_id)
        .values(claim_id=claims.ended_id(claim_id), time_limit=None)
        .returning(Run.cancel_reason)
    )
    if cancel_reason is not None:
        _end_cancelled(session, reference)


def take_back(session: Session, claim: AppClaim, *, is_outdated: bool) -> None:
    """Send a run again whose message the app has dropped, unless another message has started it."""
    is_attempt = (*run_conditions.is_attempt(claim.reference), Run.queue.in_(settings.load().external_queues))
    # the claim may have been granted after the app stopped waiting for the answer
    session.execute(
        update(Run)
        .where(*is_attempt, Run.state == RunState.RUNNING, Run.claim_id == claim.id)
        .values(**run_conditions.requeue_values(RunState.QUEUED), worker=None, attempt_started_at=None)
        .values(started_at=func.nullif(Run.started_at, Run.attempt_started_at))
    )
    # or another worker may still have it, and must refuse it
    returned_claims = func.array_append(Run.returned_claims, claim.id)
    session.execute(update(Run).where(*is_attempt, Run.finished_at.is_(None)).values(returned_claims=returned_claims))
    if is_outdated:
        resends.replace_outdated(session, *is_attempt)
    else:
        resends.resend(session, *is_attempt)


def lock_held(session: Session, claim_ids: Mapping[RunReference, UUID]) -> set[UUID]:
    """Lock the attempts that these claims still hold, and return the claims."""
    db.join_by_key(session)
    values = run_conditions.attempts_values(list(claim_ids), claim=claim_ids.values())
    external_queues = list(settings.load().external_queues)
    return set(db.execute(session, _LOCK_HELD, values | {"external_queues": external_queues}).scalars())


def is_superseded(session: Session, reference: RunReference, claim_id: UUID) -> bool:
    """Lock an attempt, and return whether a later one of its messages has claimed it."""
    query = select(Run.claim_id > claims.id_range(claim_id)[1]).where(*run_conditions.is_attempt(reference))
    return bool(session.scalar(query.with_for_update()))


def record_repetition(
    session: Session, ending: attempts.Success | attempts.Failure, claim_id: UUID, worker: str, started_ago: float
) -> bool:
    """Add an attempt to a run that another execution has ended. Return False if this execution ended it itself.

    A run executes twice only if a message started without an answer to its claim.
    """
    reference = ending.reference
    values: dict[str, Any] = {"run": reference.run, "slot": reference.slot, "attempt": reference.attempt}
    values |= {"claim": claim_id, "worker": worker, "started_ago": started_ago}
    if isinstance(ending, attempts.Failure):
        values |= {"outcome": RunState.FAILED, "error": json.dumps(ending.error)}
    else:
        values |= {"outcome": Reason.NOTHING_TO_DO if ending.is_skip else RunState.SUCCEEDED, "error": None}
    values["external_queues"] = list(settings.load().external_queues)
    return session.scalar(_RECORD_REPETITION, values) is not None


# SQL statements, built once at import. A running run has no claim if a worker without claims executes it.
# Each execution gets the whole timeout. Replacements, and tasks with the longest timeout, keep the limits of the app.
_CLAIM_TEXT = f"""
    WITH locked AS MATERIALIZED (
        SELECT wanted.*, tasks.state = '{TaskState.DELETED}' AS is_deleted,
            coalesce(wanted.version = tasks.version, true) AS is_current,
            CASE WHEN wanted.target = runs.target AND NOT is_member
                THEN nullif(timeout, {db.interval(MAX_TIMEOUT)}) END AS timeout
        FROM unnest(
            {run_conditions.ATTEMPT_ARRAYS}, CAST(:wanted_claim AS uuid[]), CAST(:wanted_lowest AS uuid[]),
            CAST(:wanted_version AS bigint[]), CAST(:wanted_sent_at AS timestamptz[]),
            CAST(:wanted_continues AS boolean[]), CAST(:wanted_is_member AS boolean[]),
            CAST(:wanted_has_started AS boolean[]), CAST(:wanted_lease AS interval[]), CAST(:wanted_target AS text[])
        ) AS wanted (
            id, slot, attempt, claim, lowest, version, sent_at, continues, is_member, has_started, lease, target
        )
        JOIN runs ON runs.id = wanted.id AND scheduled_for = slot
        JOIN tasks ON tasks.id = task_id
        FOR UPDATE OF runs {{skip}}
    ), claimed AS (
        UPDATE runs
        SET state = 'running', worker = :worker, claim_id = claim, heartbeat_at = NULL,
            sending = sending - 'message',
            lease_until = greatest(statement_timestamp() + lease, CASE WHEN claim_id = claim THEN lease_until END),
            time_limit = timeout + coalesce(statement_timestamp() - attempt_started_at, '0'),
            published_at = coalesce(published_at, sent_at),
            started_at = coalesce(started_at, statement_timestamp()),
            attempt_started_at = coalesce(attempt_started_at, statement_timestamp())
        FROM locked
        WHERE runs.id = locked.id AND scheduled_for = slot AND CASE
            WHEN runs.attempt <> locked.attempt OR queue <> ALL(CAST(:external_queues AS text[])) THEN false
            WHEN state = 'running'
                THEN claim_id = claim OR is_member OR continues AND coalesce(claim_id < lowest, true)
            WHEN state NOT IN ('pending', 'queued') OR waits_for IS NOT NULL THEN false
            WHEN continues OR has_started THEN true
            WHEN expires_at < statement_timestamp() THEN false
            ELSE is_current AND array_position(returned_claims, claim) IS NULL
        END
        RETURNING claim, cancel_reason IS NOT NULL OR is_deleted AS must_stop, is_current,
            CASE WHEN attempt_started_at = statement_timestamp() THEN "limit" END AS "limit",
            {admission.ADMITTED_AT} AS admitted_at
    ), counted AS ({admission.COUNT_LATE_STARTS})
    SELECT claim, must_stop, is_current, "limit", statement_timestamp() FROM claimed
"""  # noqa: S608 - constants
_CLAIM = db.DriverStatement(text(_CLAIM_TEXT.format(skip="")))
_CLAIM_UNLOCKED = db.DriverStatement(text(_CLAIM_TEXT.format(skip="SKIP LOCKED")))

_LOCK_HELD = text(f"""
    SELECT claim
    FROM unnest({run_conditions.ATTEMPT_ARRAYS}, CAST(:wanted_claim AS uuid[])) AS wanted (id, slot, attempt, claim)
    JOIN runs ON runs.id = wanted.id AND scheduled_for = slot
    WHERE CASE WHEN runs.attempt = wanted.attempt AND claim_id = claim
        THEN state = 'running' AND queue = ANY(CAST(:external_queues AS text[])) END
    FOR UPDATE OF runs
""")  # noqa: S608 - constants

# A repeated report finds another attempt number.
_RECORD_REPETITION = text(f"""
    WITH repeated AS (
        UPDATE runs SET attempt = attempt + 1
        WHERE id = :run AND scheduled_for = :slot AND attempt = :attempt AND {run_conditions.HAS_OUTCOME}
            AND claim_id <> :claim AND queue = ANY(CAST(:external_queues AS text[]))
        RETURNING id, scheduled_for, attempt - 1 AS attempt
    )
    INSERT INTO attempts (run_id, scheduled_for, attempt, worker, started_at, finished_at, outcome, error)
    SELECT id, scheduled_for, attempt, :worker, statement_timestamp() - make_interval(secs => :started_ago),
        statement_timestamp(), :outcome, CAST(:error AS jsonb)
    FROM repeated
    ON CONFLICT DO NOTHING
    RETURNING attempt
""")  # noqa: S608 - a constant
