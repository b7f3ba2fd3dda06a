"""Finds out with one query per thread which chores have work, so that an idle system executes few queries."""

from collections.abc import Callable
from datetime import date, timedelta
from functools import cache, lru_cache, partial
from typing import Any

from sqlalchemy import Boolean, ColumnElement, SQLColumnExpression, exists, false, func, literal_column, select, true

from app import db, settings
from app.access import audit_log
from app.db import run_conditions
from app.dispatch import firing, held_tasks, outbox
from app.enums import IncidentSubject, Wait
from app.models import Calendar, DueFollower, Incident, Run, Source, Task, VanishedNode
from app.monitoring import slow_runs
from app.notifications import run_reports
from app.problems import incidents, machine_incidents, system_incidents
from app.runs import expiry, recent_months
from app.runs.attempts import backstop, leases
from app.tasks.actions import timed_pauses
from app.tasks.calendars import retiming
from app.tasks.pauses import restored_runs

LOOK_AHEAD = timedelta(seconds=1)
"""Retries count as work this long before they are due, because the next search may be that far away."""


def find_rescues() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.rescue`."""
    return _find_in_runs(partial(_rescues_query, leases.expired_runs()))


def find_repairs() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.repairs`."""
    return _find_in_runs(partial(_repairs_query, has_apps=bool(settings.load().external_queues)))


def find_chores() -> set[str]:
    """Return the kinds of work that exist now for `beat.chores.upkeep`."""
    return _find(_chores_query())


def _find(query: str) -> set[str]:
    return {name for name, waits in db.poll(query, reads_tables=True).items() if waits}


def _find_in_runs(build_query: Callable[[date | None], str]) -> set[str]:
    """Search the recent months, and all months only if an earlier one has an open run."""
    work = _find(build_query(recent_months.first_month()))
    if "earlier_runs" in work:
        return _find(build_query(None))
    return work


@lru_cache(maxsize=2)
def _rescues_query(expired_runs: str, month: date | None) -> str:
    in_months, kinds = _restrict(month)
    return _combine(
        retries=exists().where(outbox.is_retry_due(func.statement_timestamp() + LOOK_AHEAD), in_months),
        lost_runs=literal_column(f"EXISTS (SELECT {expired_runs} AND {in_months})"),
        gates=exists().where(held_tasks.NEEDS_WATCH),
        overrun_runs=exists().where(backstop.IS_OVERRUN, in_months),
        **kinds,
    )


@lru_cache(maxsize=2)
def _repairs_query(month: date | None, *, has_apps: bool) -> str:
    now = func.statement_timestamp()
    in_months, kinds = _restrict(month)
    return _combine(
        overdue_tasks=_has_first(Task.next_run_at, firing.is_due(now - firing.OVERDUE_AFTER)),
        due_followers=_has_first(DueFollower.due_at, true()),
        ended_pauses=_has_first(Task.resumes_at, timed_pauses.IS_DUE),
        restored_runs=exists().where(restored_runs.IS_DUE, in_months),
        unsent_runs=exists().where(outbox.IS_UNSENT, in_months),
        held_runs=_has_first(Run.task_id, run_conditions.waits_for(Wait.RUN) & in_months),
        limited_runs=_has_first(Run.limit, run_conditions.waits_for(Wait.LIMIT) & in_months),
        # during a burst, this reads all of its runs
        queued_runs=exists().where(outbox.IS_STILL_QUEUED, in_months) if has_apps else false(),
        expired_runs=_has_first(Run.expires_at, expiry.IS_EXPIRED & in_months),
        **kinds,
    )


def _restrict(month: date | None) -> tuple[ColumnElement[bool], dict[str, ColumnElement[bool]]]:
    """Return the condition for the runs from this month on, and the search for earlier ones. None means all months."""
    if month is None:
        return true(), {}
    has_earlier = literal_column(f"({recent_months.open_before(month)})").is_not(None)
    return literal_column(recent_months.since(month), Boolean()), {"earlier_runs": has_earlier}


@cache
def _chores_query() -> str:
    return _combine(
        open_incidents=exists().where(Incident.closed_at.is_(None)),
        new_incidents=exists().where(Incident.notify_pending),
        slow_runs=slow_runs.MAY_EXIST,
        due_reports=run_reports.ARE_DUE,
        edited_calendars=exists().where(Calendar.is_retiming),
        idle_tasks=_has_first(Task.id, retiming.IS_IDLE),
        sources=exists().select_from(Source) | incidents.is_open(IncidentSubject.SOURCE),
        broken_modules=system_incidents.MODULES_NEED_UPDATE,
        files=system_incidents.FILES_NEED_UPDATE,
        old_carriers=exists().where(incidents.IS_OLD_CARRIER),
        machines=machine_incidents.NEEDS_UPDATE,
        vanished_nodes=exists().select_from(VanishedNode),
        unsealed_entries=exists().where(audit_log.IS_UNSEALED),
        outgrown_tables=exists().select_from(func.outgrown_tables()),
    )


def _combine(**kinds: ColumnElement[bool]) -> str:
    """Combine the conditions with which the chores select their rows.

    All values are literals, so that PostgreSQL plans the query only after an ANALYZE. Planning takes ten times as
    long as executing it.
    """
    query = select(*(condition.label(name) for name, condition in kinds.items()))
    return str(query.compile(db.engines().default, compile_kwargs={"literal_binds": True}))


def _has_first(indexed: SQLColumnExpression[Any], condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Test for a row by reading one entry of an index. With EXISTS, PostgreSQL may read all rows if it expects many."""
    return select(indexed).where(condition).order_by(indexed).limit(1).scalar_subquery().is_not(None)
