"""Finds out with one query which chores have work, so that an idle system executes few queries."""

from datetime import timedelta
from functools import cache
from typing import Any

from sqlalchemy import ColumnElement, SQLColumnExpression, exists, func, literal_column, select
from sqlalchemy.orm import Session

from app import db
from app.access import audit_log
from app.db import run_conditions
from app.dispatch import firing, outbox
from app.enums import Wait
from app.models import Incident, Run, Task
from app.runs import expiry
from app.runs.attempts import leases

LOOK_AHEAD = timedelta(seconds=1)
"""Retries count as work this long before they are due, because the next search may be that far away."""


def find(session: Session) -> set[str]:
    """Return the kinds of work that exist now, see `_query`."""
    row = session.connection().exec_driver_sql(_query(leases.expired_runs())).mappings().one()
    return {name for name, waits in row.items() if waits}


@cache
def _query(expired_runs: str) -> str:
    """Combine the conditions with which the chores select their rows.

    All values are literals, so that PostgreSQL plans the query only once per connection. Planning takes ten times as
    long as executing it, because after a year there are 14 partitions.
    """
    now = func.statement_timestamp()
    kinds: dict[str, ColumnElement[bool]] = {
        "overdue_tasks": _has_first(Task.next_run_at, firing.is_due(now - firing.OVERDUE_AFTER)),
        "unsent_runs": exists().where(outbox.IS_UNSENT),
        "held_runs": _has_first(Run.task_id, run_conditions.waits_for(Wait.RUN)),
        "limited_runs": _has_first(Run.limit, run_conditions.waits_for(Wait.LIMIT)),
        "retries": exists().where(outbox.is_retry_due(now + LOOK_AHEAD)),
        "lost_runs": literal_column(f"EXISTS (SELECT {expired_runs})"),
        "queued_runs": exists().where(outbox.IS_STILL_QUEUED),
        "expired_runs": _has_first(Run.expires_at, expiry.IS_EXPIRED),
        "open_incidents": exists().where(Incident.closed_at.is_(None)),
        "new_incidents": exists().where(Incident.notify_pending),
        "unsealed_entries": exists().where(audit_log.IS_UNSEALED),
    }
    query = select(*(condition.label(name) for name, condition in kinds.items()))
    return str(query.compile(db.engines().default, compile_kwargs={"literal_binds": True}))


def _has_first(indexed: SQLColumnExpression[Any], condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Test for a row by reading one entry of an index. With EXISTS, PostgreSQL may read all rows if it expects many."""
    return select(indexed).where(condition).order_by(indexed).limit(1).scalar_subquery().is_not(None)
