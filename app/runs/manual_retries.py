"""Undo a manual retry that is cancelled before its start. The run keeps its earlier outcome in `before_retry`."""

from collections.abc import Collection
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, case, literal_column, null, update
from sqlalchemy.orm import Session

from app.enums import CLAIMABLE, WAITING, Reason, RunState
from app.models import Run
from app.monitoring import nodes
from app.monitoring.statistics import rollups

_RESTORED = (
    *("state", "reason", "error", "attempt", "worker", "attempt_started_at", "finished_at"),
    *("trigger", "fired_at", "due_at", "skipped_by"),
)

_QUALIFIED = ", ".join(f"runs.{name}" for name in _RESTORED)

SNAPSHOT = f"(SELECT to_jsonb(earlier) FROM (SELECT {_QUALIFIED}) AS earlier)"  # noqa: S608 - constants
"""The SQL for `before_retry`, in the UPDATE that opens an ended run again."""

_EARLIER_ROW = "jsonb_populate_record(CAST(NULL AS public.runs), before_retry)"

# A retry increases the attempt's number once it is due. A skipped run is executed under its present number.
_WAS_LEFT_OUT = (Run.before_retry["state"].astext == RunState.SKIPPED) & (
    Run.before_retry["reason"].astext.is_distinct_from(Reason.NOTHING_TO_DO)
)
_FIRST_ATTEMPT = Run.before_retry["attempt"].as_integer() + case((_WAS_LEFT_OUT, 0), else_=1)
_IS_UNSTARTED = Run.state.in_(WAITING) & (
    Run.attempt + case((Run.state == RunState.RETRYING, 1), else_=0) == _FIRST_ATTEMPT
)


def undo(session: Session, *conditions: ColumnElement[bool]) -> Collection[UUID]:
    """Restore the matching runs whose manual retry has not started, and return their ids.

    The triggers on `runs` start no downstream task and no report if a statement clears `before_retry`.
    """
    earlier: dict[str, Any] = {name: literal_column(f"({_EARLIER_ROW}).{name}") for name in _RESTORED}
    cleared = dict.fromkeys(("before_retry", "retry_at", "waits_for", "sending"), null())
    # an app that is not connected reports no start, and executes every message
    is_sent = Run.state.in_(CLAIMABLE) & Run.waits_for.is_(None) & Run.queue.in_(nodes.unconnected_queues(session))
    is_unstarted = case((_IS_UNSTARTED, ~is_sent))  # so that only the caller's conditions choose an index
    statement = update(Run).where(is_unstarted, *conditions).values(earlier | cleared)
    statement = statement.returning(Run.id, Run.scheduled_for).execution_options(synchronize_session=False)
    slots = dict(session.execute(statement).all())
    rollups.reopen(session, list(slots.values()))
    return slots.keys()
