"""Finds out with one query per thread which chores have work, so that an idle system executes few queries."""

from datetime import timedelta
from functools import cache
from typing import Any

from sqlalchemy import ColumnElement, SQLColumnExpression, exists, func, literal_column, select, true

from app import db
from app.access import audit_log
from app.db import run_conditions
from app.dispatch import firing, held_tasks, outbox
from app.enums import Wait
from app.models import Calendar, DueFollower, Incident, Run, Source, Task
from app.notifications import module_incidents
from app.runs import expiry
from app.runs.attempts import backstop, leases
from app.tasks.calendars import retiming
from app.tasks.pauses import restored_runs, timed_pauses

LOOK_AHEAD = timedelta(seconds=1)
"""Retries count as work this long before they are due, because the next search may be that far away."""


def find_rescues() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.rescue`."""
    return _find(_rescues_query(leases.expired_runs()))


def find_repairs() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.repairs`."""
    return _find(_repairs_query())


def find_chores() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.upkeep`."""
    return _find(_chores_query())


def _find(query: str) -> set[str]:
    return {name for name, waits in db.poll(query, reads_tables=True).items() if waits}


@cache
def _rescues_query(expired_runs: str) -> str:
    return _combine(
        retries=exists().where(outbox.is_retry_due(func.statement_timestamp() + LOOK_AHEAD)),
        lost_runs=literal_column(f"EXISTS (SELECT {expired_runs})"),
        gates=exists().where(held_tasks.NEEDS_WATCH),
        overrun_runs=exists().where(backstop.IS_OVERRUN),
    )


@cache
def _repairs_query() -> str:
    now = func.statement_timestamp()
    return _combine(
        overdue_tasks=_has_first(Task.next_run_at, firing.is_due(now - firing.OVERDUE_AFTER)),
        due_followers=_has_first(DueFollower.due_at, true()),
        ended_pauses=_has_first(Task.resumes_at, timed_pauses.IS_DUE),
        restored_runs=exists().where(restored_runs.IS_DUE),
        unsent_runs=exists().where(outbox.IS_UNSENT),
        held_runs=_has_first(Run.task_id, run_conditions.waits_for(Wait.RUN)),
        limited_runs=_has_first(Run.limit, run_conditions.waits_for(Wait.LIMIT)),
        queued_runs=exists().where(outbox.IS_STILL_QUEUED),
        expired_runs=_has_first(Run.expires_at, expiry.IS_EXPIRED),
    )


@cache
def _chores_query() -> str:
    return _combine(
        open_incidents=exists().where(Incident.closed_at.is_(None)),
        new_incidents=exists().where(Incident.notify_pending),
        edited_calendars=exists().where(Calendar.is_retiming),
        idle_tasks=_has_first(Task.id, retiming.IS_IDLE),
        sources=exists().select_from(Source),
        broken_modules=module_incidents.NEEDS_UPDATE,
        unsealed_entries=exists().where(audit_log.IS_UNSEALED),
        outgrown_tables=exists().select_from(func.outgrown_tables()),
    )


def _combine(**kinds: ColumnElement[bool]) -> str:
    """Combine the conditions with which the chores select their rows.

    All values are literals, so that PostgreSQL plans the query only after an ANALYZE. Planning takes ten times as
    long as executing it, because after a year there are 14 partitions.
    """
    query = select(*(condition.label(name) for name, condition in kinds.items()))
    return str(query.compile(db.engines().default, compile_kwargs={"literal_binds": True}))


def _has_first(indexed: SQLColumnExpression[Any], condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Test for a row by reading one entry of an index. With EXISTS, PostgreSQL may read all rows if it expects many."""
    return select(indexed).where(condition).order_by(indexed).limit(1).scalar_subquery().is_not(None)
