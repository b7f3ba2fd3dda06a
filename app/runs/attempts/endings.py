"""The end of an attempt: its outcome is recorded once."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import DateTime, Interval, Text, cast, func, null, text, update
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import Reason, RunState
from app.messages import RunReference
from app.models import Run
from app.monitoring.statistics import rollups
from app.runs import events, last_successes, recent_months
from app.runs.attempts import backstop, failures
from app.runs.attempts.policy import Failure


class Success(NamedTuple):
    """A successful attempt, with its start and end by PostgreSQL's clock and its result as JSON.

    Without a start, the recorded one applies. Without an end, the run ends now. A skip had nothing to do, and its
    result is its message.
    """

    reference: RunReference
    started_at: datetime | None = None
    finished_at: datetime | None = None
    result: str | None = None
    is_skip: bool = False


def finish(endings: Sequence[Success | Failure]) -> dict[RunReference, RunState]:
    """Record outcomes in separate transactions, see `finish_in`. Repeating this does no harm."""
    # almost all outcomes are successes in time, and these need only one statement
    successes = [each for each in endings if isinstance(each, Success) and not each.is_skip]
    succeeded = _recorded(successes, _succeed(_values(successes))) if successes else []
    events.report(succeeded, RunState.SUCCEEDED)
    states = dict.fromkeys(succeeded, RunState.SUCCEEDED)
    if len(states) < len(endings):
        states |= _finish_others([each for each in endings if each.reference not in states])
    return states


@db.relayed
def _succeed(values: Mapping[str, Any]) -> list[tuple[UUID, int]]:
    return _record_successes(values)


@db.relayed
def _finish_others(endings: Sequence[Success | Failure]) -> dict[RunReference, RunState]:
    with db.lookups() as session:
        return finish_in(session, endings)


def finish_in(session: Session, endings: Sequence[Success | Failure]) -> dict[RunReference, RunState]:
    """Record outcomes. Return the new states of the runs, without attempts that had ended or were superseded.

    The success of a lost attempt still counts if no later attempt has started. So does that of an attempt which the
    backstop has ended, until the next one is due, and the success that another app reports for an expired run.
    """
    succeeded = []
    if successes := [each for each in endings if isinstance(each, Success) and not each.is_skip]:
        succeeded = _recorded(successes, _record_successes(_values(successes), session))
    if len(succeeded) < len(successes):
        external = {"external_queues": list(settings.load().external_queues)}
        late = _recorded(successes, db.execute(session, _SUCCEED_LATE, _values(successes) | external).all())
        rollups.reopen(session, [reference.slot for reference in late])  # they may have been counted as failed
        succeeded += late
    events.report_after(session, succeeded, RunState.SUCCEEDED)
    states = failures.fail_all(session, [each for each in endings if isinstance(each, Failure)])
    skipped = _skip(session, [each for each in endings if isinstance(each, Success) and each.is_skip])
    return states | dict.fromkeys(succeeded, RunState.SUCCEEDED) | dict.fromkeys(skipped, RunState.SKIPPED)


def _skip(session: Session, skips: Sequence[Success]) -> list[RunReference]:
    if not skips:
        return []
    statement = _ending_statement(recent_months.ALL, RunState.SKIPPED, Reason.NOTHING_TO_DO)
    skipped = _recorded(skips, statement(_values(skips), session))
    last_successes.track(session, {reference.task for reference in skipped})
    events.report_after(session, skipped, RunState.SKIPPED, Reason.NOTHING_TO_DO)
    return skipped


def correct_ends(session: Session, delays: Mapping[RunReference, timedelta]) -> None:
    """Set the ends of runs to their real times, because their reports were delayed."""
    if delays:
        db.execute(session, _CORRECT_ENDS, run_conditions.attempts_values(list(delays), delay=delays.values()))


def _values(successes: Sequence[Success]) -> dict[str, list[Any]]:
    references, started_at, finished_at, results, _ = zip(*successes, strict=True)
    return run_conditions.attempts_values(references, started_at=started_at, finished_at=finished_at, result=results)


def _recorded(successes: Sequence[Success], rows: Sequence[Any]) -> list[RunReference]:
    references = [each.reference for each in successes]
    if len(rows) == len(references):
        return references
    attempts = dict(rows)
    return [reference for reference in references if attempts.get(reference.run) == reference.attempt]


def _record_successes(values: Mapping[str, Any], session: Session | None = None) -> list[tuple[UUID, int]]:
    statement = _ending_statement(recent_months.of_slots(values["wanted_slot"]), RunState.SUCCEEDED)
    return statement(values, session)


@lru_cache(maxsize=4)
def _ending_statement(in_months: str, state: RunState, reason: Reason | None = None) -> db.DriverStatement:
    return db.DriverStatement(
        update(Run)
        .where(run_conditions.is_in_with_state(_successes, {RunState.RUNNING}), text(in_months))
        .values(
            state=state,
            **({"reason": reason} if reason else {}),
            result=cast(_successes.c.result, JSONB),
            error=null(),
            finished_at=func.coalesce(_successes.c.finished_at, func.statement_timestamp()),
            **run_conditions.start_values(_successes.c.started_at),
        )
        .returning(Run.id, Run.attempt)
    )


# SQL statements, built once at import.
_MOMENT = DateTime(timezone=True)
_successes = run_conditions.attempts_table(started_at=_MOMENT, finished_at=_MOMENT, result=Text())
_delayed = run_conditions.attempts_table(delay=Interval())
_CORRECT_ENDS = (
    update(Run)
    .where(run_conditions.is_in(_delayed), Run.finished_at.is_not(None))
    .values(finished_at=func.greatest(Run.finished_at - _delayed.c.delay, Run.attempt_started_at))
)

# This races with the claim of the next attempt. Both check the state of the locked row, so only one of them succeeds.
# Other apps start a run without a claim, so their next attempt counts as started once it may have been sent.
_SUCCEED_LATE = text(f"""
    WITH accepted AS (
        UPDATE runs
        SET state = 'succeeded', attempt = wanted.attempt, result = CAST(wanted.result AS jsonb),
            reason = NULL, error = NULL, retry_at = NULL, waits_for = NULL, overflow = NULL,
            worker = coalesce(past.worker, runs.worker),
            started_at = coalesce(runs.started_at, wanted.started_at),
            attempt_started_at = coalesce(past.started_at, attempt_started_at, wanted.started_at),
            finished_at = coalesce(wanted.finished_at, statement_timestamp())
        FROM unnest(
            {run_conditions.ATTEMPT_ARRAYS}, CAST(:wanted_started_at AS timestamptz[]),
            CAST(:wanted_finished_at AS timestamptz[]), CAST(:wanted_result AS text[])
        ) AS wanted (id, slot, attempt, started_at, finished_at, result)
        LEFT JOIN attempts AS past
            ON past.run_id = wanted.id AND past.scheduled_for = slot AND past.attempt = wanted.attempt
        WHERE runs.id = wanted.id AND runs.scheduled_for = slot AND CASE runs.attempt - wanted.attempt
            WHEN 0 THEN state IN ('retrying', 'failed') AND (
                    reason = 'lost' OR reason = 'timeout' AND runs.error ->> 'type' = '{backstop.ERROR["type"]}'
                )
                OR reason = 'expired' AND queue = ANY(CAST(:external_queues AS text[]))
            WHEN 1 THEN state IN ('pending', 'queued') AND past.outcome = 'lost'
                AND (waits_for IS NOT NULL OR queue <> ALL(CAST(:external_queues AS text[])))
        END
        RETURNING runs.id, slot, runs.attempt, runs.finished_at
    ), corrected AS (
        UPDATE attempts SET outcome = 'succeeded', error = NULL, finished_at = accepted.finished_at
        FROM accepted
        WHERE run_id = accepted.id AND scheduled_for = slot AND attempts.attempt = accepted.attempt
    )
    SELECT id, attempt FROM accepted
""")  # noqa: S608 - constants
