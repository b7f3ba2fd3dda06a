"""The number of tasks by their health: exact, or with bounded effort for pages."""

from functools import cache
from typing import Any

from sqlalchemy import ColumnElement, CompoundSelect, func, literal, select, union_all
from sqlalchemy.orm import Session, aliased

from app import db, models
from app.access import actors
from app.enums import Health, IncidentKind, TaskState
from app.models import Incident, Task
from app.queries.bounds import AtLeast
from app.queries.matching import task_terms
from app.queries.tasks import HAS_INCIDENT, HEALTH, USUAL_STATE, task_filter

MAX_COUNTED = 12_000
"""Maximum number of tasks in each state that `bounded_health_counts` counts in an index."""

MAX_CHECKED = 3_000
"""Maximum number of tasks in each state that `bounded_health_counts` compares with a filter."""

_EXCLUDING_INCIDENTS = {
    Health.HEALTHY: (IncidentKind.FAILED, IncidentKind.LATE, IncidentKind.MISSED),
    Health.FINISHED: (IncidentKind.FAILED,),
}


def health_counts(session: Session, **filters: Any) -> dict[Health, int]:
    """Return the number of tasks by their health, with the filters of `task_filter`. It reads all matching tasks."""
    return _count(session, task_filter(**filters) & task_terms.candidates(session, **filters).include())


def bounded_health_counts(session: Session, **filters: Any) -> dict[Health, int]:
    """Return `health_counts`, but `AtLeast` if thousands of tasks match. Failing and late tasks are always exact."""
    if filters.keys() & {"ids", "cause", "due_with"} or task_terms.candidates(session, **filters).are_few:
        return health_counts(session, **filters)
    condition, actor = task_filter(**filters), actors.current(session)
    counts = _count(session, condition & HAS_INCIDENT)
    if actor and actor.is_restricted:  # not by the session, which would read on until it has enough visible tasks
        query = _count_first(MAX_CHECKED, condition & actors.visible_tasks(actor))
    else:
        query = _count_first(MAX_CHECKED, condition) if filters else _count_unfiltered(MAX_COUNTED)
    rows: Any = db.execute(session, query, {})
    for health, number, has_more in rows:
        counts[Health(health)] = AtLeast(number) if has_more else number
    return counts


def _count(session: Session, condition: ColumnElement[bool]) -> dict[Health, int]:
    query = select(HEALTH, func.count(Task.id)).where(Task.state != TaskState.DELETED, condition).group_by(HEALTH)
    return dict.fromkeys(Health, 0) | {Health(health): number for health, number in session.execute(query)}


@cache
def _count_unfiltered(maximum: int) -> CompoundSelect[Any]:
    """Return a query that reads only partial indexes. It selects system tasks by their ids for this reason."""
    system_task = aliased(Task)
    return _count_first(maximum, Task.id.not_in(select(system_task.id).where(models.is_system(system_task))))


def _count_first(maximum: int, condition: ColumnElement[bool]) -> CompoundSelect[Any]:
    """Return a query for each usual health: the matches among the first tasks of its state, and whether more follow."""
    queries = []
    for health, state in USUAL_STATE.items():
        matches = condition
        if kinds := _EXCLUDING_INCIDENTS.get(health):
            affected = select(Incident.task_id).where(Incident.closed_at.is_(None), Incident.kind.in_(kinds))
            matches &= Task.id.not_in(affected)
        index_order = Task.next_run_at if state == TaskState.ACTIVE else Task.created_at.desc()
        tasks = select(matches.label("matches")).where(Task.state == state).order_by(index_order)
        first = tasks.limit(maximum + 1).subquery()
        queries.append(select(literal(str(health)), func.count().filter(first.c.matches), func.count() > maximum))
    return union_all(*queries)
