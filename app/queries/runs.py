"""Queries for runs and their attempts."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import (
    ARRAY,
    ColumnElement,
    Interval,
    Select,
    Subquery,
    Uuid,
    any_,
    case,
    cast,
    exists,
    func,
    literal,
    select,
    true,
    tuple_,
)
from sqlalchemy.orm import Session

from app import db, errors, models, shards
from app.access import actors
from app.db import run_conditions
from app.enums import OPEN, RunState
from app.models import Attempt, Incident, Run, Task
from app.queries import pagination
from app.queries.matching import letter_case, task_terms
from app.queries.output import Output, output
from app.queries.pagination import Order, Page
from app.queries.tasks import find_task

ERROR_SHOWN = 200
"""Characters of an error message in the history of a task."""

MAX_SORTED = 1_000
"""Up to so many open runs are sorted for a list. With more, a page fills sooner if runs are read newest first."""

AmongTasks = Callable[[Any], ColumnElement[bool]]
"""Returns the condition that a column has the id of one of some tasks."""

_NAMED = Task.__table__.alias("named").c

_IS_OF_RUN = (Attempt.run_id == Run.id) & (Attempt.scheduled_for == Run.scheduled_for)
_PAST_TIME = select(func.sum(Attempt.finished_at - Attempt.started_at)).where(_IS_OF_RUN).scalar_subquery()
_CURRENT_TIME = case(
    (exists().where(_IS_OF_RUN, Attempt.attempt == Run.attempt), None),  # it has ended, and is among the past ones
    else_=func.coalesce(Run.finished_at, func.statement_timestamp()) - Run.attempt_started_at,
)
_TIME: ColumnElement[Any] = func.coalesce(_PAST_TIME + _CURRENT_TIME, _PAST_TIME, _CURRENT_TIME, type_=Interval())
DURATION = _TIME.label("duration")
"""The time of a run's attempts, without the waits between them. Null before the first start."""

NEWEST_SLOT = Order(column=Run.scheduled_for, ascending=False, parse=pagination.parse_time)


@dataclass(frozen=True, kw_only=True)
class RunDetail:
    """A run with its past attempts, oldest first. The current attempt is in the run."""

    run: Run
    attempts: list[Attempt]
    output: Output
    """Of the current attempt."""


def run(session: Session, run_id: UUID) -> RunDetail:
    """Return a run with its attempts. May raise NotFound."""
    run_ = session.scalars(select(Run).where(Run.id == run_id)).one_or_none()
    if run_ is None:
        raise errors.NotFound("There is no such run.")
    past_attempts = select(Attempt).where(Attempt.run_id == run_id, Attempt.scheduled_for == run_.scheduled_for)
    attempts = list(session.scalars(past_attempts.order_by(Attempt.attempt)))
    return RunDetail(run=run_, attempts=attempts, output=output(session, run_))


def runs(session: Session, *, limit: int, after: str | None, **filters: Any) -> Page[Run]:
    """Return runs with the filters of `matching_runs`, newest slot first."""
    # not through the views of all shards, because PostgreSQL would then sort all runs of a shard for one page
    read: Callable[[Session], Page[Run]] = partial(_page, limit=limit, after=after, **filters)
    if task_id := filters.get("task_id"):
        return shards.ask_by_task(session, [task_id], lambda shard, _: {task_id: read(shard)})[task_id]
    pages = shards.ask_each(session, read)
    return pagination.merge(_without_copies(pages), NEWEST_SLOT, limit)


def _without_copies(pages: Sequence[Page[Run]]) -> list[Page[Run]]:
    """Remove the second copy of each past run that a split has yet to delete. The one in its task's shard stays."""
    found = [(shards.of_task(run.task_id) == shard, run) for shard, each in enumerate(pages) for run in each.items]
    kept = {run.id: run for _, run in sorted(found, key=lambda pair: pair[0])}
    return [Page(items=[run for run in each.items if kept[run.id] is run], next=each.next) for each in pages]


def _looks_up_tasks(session: Session, filters: Mapping[str, Any]) -> bool:
    """Return whether a query needs the task or the incidents of each run, so that each shard must answer by itself.

    The past runs that a split has yet to delete lack both, and so do not appear twice.
    """
    actor = actors.current(session)
    is_restricted = actor is not None and actor.is_restricted
    is_by_task = filters.get("q") or filters.get("target") or filters.get("cause") is not None
    return filters.get("task_id") is None and (is_restricted or bool(is_by_task))


def _find_tasks(session: Session, filters: Mapping[str, Any]) -> list[UUID] | None:
    """Return the tasks that a name or a target selects, if they are few. PostgreSQL can then look up their runs."""
    q, target = filters.get("q"), filters.get("target")
    if filters.get("task_id") is not None or not (q or target):
        return None
    known: dict[tuple[str | None, str | None], list[UUID]] = session.info.setdefault("tasks_of_runs", {})
    if (q, target) not in known:  # each tab of the page counts its runs
        query = _tasks_with(q, target).where(task_terms.candidates(session, q=q, target=target).include(_NAMED.id))
        known[q, target] = list(db.execute(session, query.limit(task_terms.MAX_CANDIDATES + 1), {}).scalars())
    return known[q, target] if len(known[q, target]) <= task_terms.MAX_CANDIDATES else None


def _tasks_with(q: str | None, target: str | None) -> Select[UUID]:
    query = select(_NAMED.id)
    if q:
        query = query.where(letter_case.contains(_NAMED.name, [q]))
    if target:
        query = query.where(_NAMED.target == target)
    return query


def _page(session: Session, *, limit: int, after: str | None, **filters: Any) -> Page[Run]:
    task_ids = _find_tasks(session, filters)
    query = matching_runs(**filters, of_tasks=None if task_ids is None else _is_among(task_ids))
    states = {filters.get("state"), *filters.get("states", ())} - {None}
    if _are_few_and_open(session, states):
        # No index has this order. After a burst, the statistics still promise many open runs, so PostgreSQL would read
        # the whole history by slot in the hope of an early match.
        query = query.order_by(func.coalesce(Run.scheduled_for, Run.scheduled_for).desc())
    elif filters.get("task_id") is None and (tasks := _few_tasks(session, task_ids)) is not None:
        # other states are rare, so their own indexes are quicker than a search in the long history of a task
        is_frequent = states <= {RunState.SUCCEEDED}
        if is_frequent or _have_few_runs(session, tasks):
            if task_ids is not None:  # `_first_ids` looks at no other task
                query = matching_runs(**filters, of_tasks=true())
            ids = _first_ids(pagination.following(query, NEWEST_SLOT, Run.id, after), tasks, limit + 1)
            query = query.where(Run.id == func.any(func.array(ids.scalar_subquery())))
    return pagination.page(session, query, NEWEST_SLOT, Run.id, limit, after)


def _are_few_and_open(session: Session, states: set[Any]) -> bool:
    if not states or not states.issubset(OPEN):
        return False
    if states == {RunState.RUNNING}:  # the concurrency of the workers bounds their number
        return True
    in_index = select(Run.state).where(run_conditions.in_state(*states)).order_by(Run.state)
    return db.execute(session, in_index.offset(MAX_SORTED).limit(1), {}).first() is None


def _is_among(task_ids: list[UUID]) -> ColumnElement[bool]:
    return Run.task_id == any_(literal(task_ids, ARRAY(Uuid())))


def _few_tasks(session: Session, task_ids: list[UUID] | None) -> AmongTasks | None:
    """Return the condition for the tasks of a list, if its filters or the actor's restrictions select few."""
    if task_ids is not None:
        hidden_ids = select(literal(task_ids, ARRAY(Uuid()))).scalar_subquery()  # see `Candidates.include`
        return lambda column: column == any_(cast(hidden_ids, ARRAY(Uuid())))
    candidates = task_terms.candidates(session)
    return candidates.include if candidates.are_few else None


def _have_few_runs(session: Session, tasks: AmongTasks) -> bool:
    of_tasks = select(Run.task_id).where(tasks(Run.task_id)).order_by(Run.task_id)
    return db.execute(session, of_tasks.offset(task_terms.MAX_CANDIDATES).limit(1), {}).first() is None


def _first_ids(newest_first: Select[Run], among: AmongTasks, limit: int) -> Select[Any]:
    """Return a query for the first runs of some tasks. It reads no runs of other tasks, and few of each task.

    The first `limit` runs belong to the `limit` tasks that ran last.
    """

    def newest(tasks: Subquery, per_task: int) -> Select[Any, Any]:
        of_task = newest_first.with_only_columns(Run.id, Run.scheduled_for).where(Run.task_id == tasks.c.task_id)
        of_task = of_task.order_by(None).order_by(Run.scheduled_for.desc())  # the order of `uq_runs_task_slot`
        last = of_task.limit(per_task).correlate(tasks).lateral()
        query = select(tasks.c.task_id, last.c.id).join_from(tasks, last, true())
        return query.order_by(last.c.scheduled_for.desc(), last.c.id.desc()).limit(limit)

    visible_tasks = select(Task.id.label("task_id")).where(among(Task.id)).subquery()
    return select(newest(newest(visible_tasks, 1).subquery(), limit).subquery().c.id)


def count_runs(session: Session, maximum: int, **filters: Any) -> int:
    """Return the number of runs with the filters of `matching_runs`, at most `maximum`."""

    def count(shard: Session) -> int:
        task_ids = _find_tasks(shard, filters)
        query = matching_runs(**filters, of_tasks=None if task_ids is None else _is_among(task_ids))
        found = query.with_only_columns(Run.id).limit(maximum)
        return shard.scalar(select(func.count()).select_from(found.subquery())) or 0

    if not _looks_up_tasks(session, filters):
        return count(session)
    return min(maximum, sum(shards.ask_each(session, count)))


def matching_runs(  # noqa: PLR0913 - one for each filter
    *,
    state: RunState | None = None,
    states: Collection[RunState] = (),
    task_id: UUID | None = None,
    target: str | None = None,
    cause: str | None = None,
    q: str | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
    of_tasks: ColumnElement[bool] | None = None,
) -> Select[Run]:
    """Return a query for runs. Slots at `since` and `until` are included.

    `target` and `q`, a part of the name, select tasks as they are now. `of_tasks` replaces the search for these tasks.

    Runs of system tasks are included only if `task_id` or `target` is given. `cause` selects the runs between the first
    and the last failure of each incident with this cause. The filters may be columns of an outer query.
    """
    query = select(Run)
    if state or states:
        query = query.where(run_conditions.in_state(*([state] if state else states)))
    if task_id is not None:
        query = query.where(Run.task_id == task_id)
    if q or target:
        query = query.where(Run.task_id.in_(_tasks_with(q, target)) if of_tasks is None else of_tasks)
    if task_id is None and not target:
        query = query.where(~models.is_system(Run))
    if cause is not None:
        affected = Run.scheduled_for.between(Incident.scheduled_for, Incident.last_slot)
        with_cause = exists().where(Incident.cause == cause, Incident.task_id == Run.task_id, affected)
        query = query.where(with_cause.correlate_except(Incident))
    if since is not None:
        query = query.where(Run.scheduled_for >= since)
    if until is not None:
        # responses round slots down to milliseconds, and a client may send such a slot as `until`
        query = query.where(Run.scheduled_for < until + timedelta(milliseconds=1))
    return query


def task_runs(session: Session, task_id: UUID, **filters: Any) -> Page[Run]:
    """Return the runs of a task, even if it is deleted. Raise NotFound if the task never existed."""
    find_task(session, task_id)
    return runs(session, task_id=task_id, **filters)


def history(session: Session, task_id: UUID, count: int, until: datetime | None = None) -> list[Any]:
    """Return the last `count` runs of a task, oldest first, without their results and arguments.

    With `until`, return the runs up to this slot, and the run that follows it.
    """
    columns = (Run.id, Run.scheduled_for, Run.state, Run.attempt_started_at, Run.finished_at, DURATION)
    error = (Run.error["type"].astext, ": ", func.left(Run.error["message"].astext, ERROR_SHOWN))
    query = select(*columns, func.concat(*error).label("error"), Run.error["cause"].astext.label("cause")).where(
        Run.task_id == task_id
    )
    newest = query.where(Run.scheduled_for <= until) if until else query
    runs_ = list(reversed(session.execute(newest.order_by(Run.scheduled_for.desc()).limit(count)).all()))
    if until:
        runs_ += session.execute(query.where(Run.scheduled_for > until).order_by(Run.scheduled_for).limit(1)).all()
    return runs_


def durations(session: Session, runs_: Sequence[Run]) -> dict[UUID, timedelta]:
    """Return the DURATION of each run that has one, with at most one statement per shard."""
    found, others = {}, []
    for each in runs_:
        if each.state == RunState.SUCCEEDED and each.attempt == 1 and each.finished_at and each.attempt_started_at:
            found[each.id] = each.finished_at - each.attempt_started_at
        elif each.started_at:
            others.append(each)

    def read(shard: Session, task_ids: list[UUID]) -> dict[UUID, timedelta]:
        keys = [(each.id, each.scheduled_for) for each in others if each.task_id in task_ids]
        rows = shard.execute(select(Run.id, DURATION).where(tuple_(Run.id, Run.scheduled_for).in_(keys)))
        return {run_id: duration for run_id, duration in rows if duration is not None}

    return found | shards.ask_by_task(session, {each.task_id for each in others}, read)


class Outcomes(NamedTuple):
    """The states of a task's last runs, oldest first, and the slot of the newest one."""

    states: list[str]
    last_slot: datetime | None
    left_out: int
    """The number of these runs that were skipped without an execution."""


def outcomes(session: Session, task_ids: Collection[UUID], count: int) -> dict[UUID, Outcomes]:
    """Return the states of the last `count` runs of each task, oldest first, with one statement per shard."""
    return shards.ask_by_task(session, task_ids, partial(_outcomes, count=count))


def _outcomes(session: Session, task_ids: list[UUID], count: int) -> dict[UUID, Outcomes]:
    tasks = db.parameter_table("tasks", id=Uuid())
    outcome = case((run_conditions.IS_LEFT_OUT, None), else_=Run.state)
    last_runs = select(outcome).where(Run.task_id == tasks.c.id).order_by(Run.scheduled_for.desc()).limit(count)
    last_slot = last_runs.with_only_columns(Run.scheduled_for).limit(1)
    query = select(tasks.c.id, func.array(last_runs.scalar_subquery()), last_slot.scalar_subquery())
    rows: Any = db.execute(session, query, db.table_values("tasks", id=task_ids))
    return {
        task_id: Outcomes([state or RunState.SKIPPED for state in reversed(states)], slot, states.count(None))
        for task_id, states, slot in rows
    }


def last_runs(session: Session, task_ids: Collection[UUID]) -> dict[UUID, dict[str, Any]]:
    """Return the state and the slot of the newest run of each task that has one."""
    return {
        task_id: {"state": states[0], "scheduled_for": slot}
        for task_id, (states, slot, _) in outcomes(session, task_ids, 1).items()
        if states
    }
