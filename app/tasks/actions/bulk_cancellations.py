"""Cancel many open runs at once."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.orm import Session

from app import queries
from app.db import run_conditions
from app.enums import OPEN
from app.models import Run
from app.queries import previews
from app.runs import cancelling

MAX_RUNS = 1_000
"""Maximum number of runs that one call cancels."""


@dataclass(frozen=True, kw_only=True)
class CancelResult:
    """How many runs were cancelled, and whether more than MAX_RUNS match."""

    runs: int
    more: bool


@dataclass(frozen=True, kw_only=True)
class DryResult(CancelResult):
    """The runs that a call would cancel."""

    items: Sequence[Run]
    as_of: datetime


def cancel(
    session: Session,
    now: datetime,
    *,
    run_ids: Collection[UUID] | None = None,
    as_of: datetime | None = None,
    dry_run: bool = False,
    **filters: Any,
) -> CancelResult:
    """Cancel the open runs that match the filters of `queries.runs`. A dry run only names them."""
    query = queries.matching_runs(**filters).where(run_conditions.in_state(*OPEN), Run.cancel_reason.is_(None))
    states = [filters["state"]] if filters.get("state") else filters.get("states") or OPEN
    query = query.where(previews.run_was_in(states, as_of))
    if run_ids is not None:
        query = query.where(Run.id.in_(run_ids))
    # The lock waits for claims in progress. Failing attempts lock runs in the same order, so the two cannot deadlock.
    query = query.order_by(Run.id).limit(MAX_RUNS + 1)
    runs = session.scalars(query if dry_run else query.with_for_update(of=Run)).all()
    runs, more = runs[:MAX_RUNS], len(runs) > MAX_RUNS
    if dry_run:
        return DryResult(runs=len(runs), more=more, items=runs, as_of=now)
    cancelling.cancel_locked(session, now, runs)
    return CancelResult(runs=len(runs), more=more)
