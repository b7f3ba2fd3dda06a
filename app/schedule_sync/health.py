"""Shows whether a source is still followed, and opens incidents if it is not."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import Text, select
from sqlalchemy.orm import Session

from app import db, models, shards
from app.enums import IncidentSubject
from app.json_values import format_time
from app.models import Source, SourceEntry, Task
from app.problems import incidents, kinds
from app.problems.problem import Problem
from app.schedule_sync import gates, leases
from app.shards import sessions
from app.tasks.import_export import definitions
from punctual import schedule_types

MAX_SILENCE = timedelta(minutes=2)
"""Time without a complete reading after which an incident opens. A deploy of the app takes less."""

PROBLEM_GRACE = timedelta(seconds=10)
"""Time for which an entry may be rejected without an incident, because its queue may not be announced yet."""

MAX_OVERLAP = timedelta(minutes=1)
"""Time for which a process may wait for the app's own scheduler without an incident, as during a deploy."""


class Management(NamedTuple):
    """How an app manages a task."""

    name: str
    compared_at: datetime
    released_at: datetime | None
    is_silent: bool
    is_asked: bool
    """Whether the app starts each run, so that the schedule of the task means nothing."""


def of_task(session: Session, now: datetime, task: Task) -> Management | None:
    name = task.labels.get(definitions.OWNER)
    if name is None or session.get(SourceEntry, task.id) is None:
        return None
    with sessions.beside(session, shards.FIRST) as first:
        source = first.get(Source, name)
        if source is None:
            return None
        is_asked = schedule_types.of(task.schedule).is_on_demand
        return Management(name, source.compared_at, source.released_at, is_silent(source, now), is_asked)


def is_silent(source: Source, now: datetime) -> bool:
    return source.released_at is None and source.compared_at < now - MAX_SILENCE


def with_tasks(session: Session, names: Collection[str]) -> set[str]:
    """Return those of these sources that have an active or paused task in any shard."""
    if not names:
        return set()
    wanted = db.parameter_table("wanted", source=Text())
    tasks = select(Task.id).join(SourceEntry, SourceEntry.task_id == Task.id).where(models.is_in_use(Task))
    first_task = tasks.where(SourceEntry.source == wanted.c.source).limit(1).scalar_subquery()
    query = select(wanted.c.source).where(first_task.is_not(None))
    found = shards.ask_each(session, lambda each: each.scalars(query, db.table_values("wanted", source=names)).all())
    return {name for of_shard in found for name in of_shard}


def update_incidents(session: Session, now: datetime) -> int:
    """Open, update and close the incidents of all sources. Return the number of changes."""
    # a split leaves outdated copies of the sources in the new shards
    found = _find_problems(session, now) if shards.current() == shards.FIRST else ()
    return incidents.set_current(session, found, IncidentSubject.SOURCE)


def _find_problems(session: Session, now: datetime) -> Iterator[Problem]:
    sources = session.scalars(select(Source)).all()
    silent_in_use = with_tasks(session, [source.name for source in sources if is_silent(source, now)])
    with_fallback = gates.with_fallback(session, silent_in_use)
    for source in sources:
        if source.released_at is not None:
            if _has_both_beats(source, now):
                yield kinds.SOURCE_WITH_BOTH_BEATS.of(name=source.name)
        elif is_silent(source, now):
            if source.name in silent_in_use:
                yield _describe_silence(source, has_fallback=source.name in with_fallback)
        elif source.problem and source.problem_since and source.problem_since < now - PROBLEM_GRACE:
            yield kinds.SOURCE_REJECTED.of(name=source.name, message=source.problem)


def _has_both_beats(source: Source, now: datetime) -> bool:
    """Return whether a process has waited for long, and still waits, for the end of the app's own scheduler."""
    if source.problem_since is None or source.lease_until < now - leases.MAX_WAITING_GAP:
        return False
    return source.lease_until - source.problem_since > MAX_OVERLAP


def _describe_silence(source: Source, *, has_fallback: bool) -> Problem:
    problem = kinds.SOURCE_SILENT.of(name=source.name, since=format_time(source.compared_at.replace(microsecond=0)))
    if has_fallback:
        fact = "The app has `punctual_fallback`, so Punctual fires its tasks only while its process reports."
        problem = replace(problem, message=f"{problem.message} {fact}")
    if source.error:
        return replace(problem, remedy=f"Reading it fails with {source.error}; see the log of {source.holder}.")
    return problem
