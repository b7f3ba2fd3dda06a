"""Checks waits that are being saved or started manually. A user's own target of the same name is left alone."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, errors, settings, shards
from app.access import actors
from app.messages import NAMES_TASKS, UPSTREAM_WAIT
from app.models import Task
from app.obstacles import waits as wait_obstacles
from app.pipelines import awaited, reading, times
from app.pipelines.awaited import Scope
from punctual._time_limits import WAIT_TIMEOUT


def find_waits(session: Session, tasks: Sequence[Any]) -> dict[int, Any]:
    """Return the tasks that call the built-in target, by position."""
    external = settings.load().external_queues
    waits = {i: task for i, task in enumerate(tasks) if task.target == UPSTREAM_WAIT and task.queue not in external}
    announced = shards.find_targets(session, [UPSTREAM_WAIT]).get(UPSTREAM_WAIT) if waits else None
    if announced is None:  # a complete import may come before the first worker
        return {index: task for index, task in waits.items() if awaited.keys_of(task.kwargs)}
    if announced.queue not in external and NAMES_TASKS not in (announced.parameters or [{}])[0]:
        return {}
    return waits


def approve(session: Session, tasks: Sequence[Any]) -> dict[int, Any]:
    """Check the waits among saved tasks, and give them the actor's scope. Return the errors by position."""
    ids = [task.id for task in tasks if task.target == UPSTREAM_WAIT]
    if not ids:
        return {}
    waits = find_waits(session, tasks)
    scope = Scope.of_actor(actors.current(session))
    scopes = {task.id: scope._asdict() for task in waits.values()}
    for row in session.scalars(select(Task).where(Task.id.in_(ids))):  # a task of a bulk request is no row of the ORM
        row.wait_scope = scopes.get(row.id)
    found = _find(session, [key for task in waits.values() for key in awaited.keys_of(task.kwargs)])
    problems = {}
    for index, task in waits.items():
        if awaited.has_invalid_ahead(task.kwargs):
            problems[index] = {"kwargs": {"ahead": [awaited.INVALID_AHEAD]}}
        if messages := list(_call_errors(task.args, task.kwargs, found, scope)):
            problems[index] = {"kwargs": {"tasks": messages}}
    return problems


def approve_run(session: Session, task: Task, args: Sequence[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Return the `kwargs` to store for a manual run with its own arguments. May raise Invalid.

    A restricted key's names become IDs, because the run has the scope of its task, which may be wider.
    """
    if not find_waits(session, [task]):
        return kwargs
    actor = actors.current(session)
    keys = awaited.keys_of(kwargs)
    found = _find(session, keys)
    messages = list(_call_errors(args, kwargs, found, Scope.of_actor(actor)))
    if messages := messages + [_unreadable(key) for key in keys if key not in found.by_key]:
        raise errors.Invalid(errors={"kwargs": {"tasks": messages}})
    if awaited.has_invalid_ahead(kwargs):
        raise errors.Invalid(errors={"kwargs": {"ahead": [awaited.INVALID_AHEAD]}})
    if actor and actor.is_restricted:
        return kwargs | {"tasks": [str(found.by_key[key].id) for key in keys]}
    return kwargs


def fit_timeouts(session: Session, tasks: Sequence[Any]) -> None:
    """Limit the default timeout of the waits among linked tasks to the length of their periods."""
    waits = [task for task in tasks if task.target == UPSTREAM_WAIT and task.timeout == task.default_timeout]
    if not waits:
        return
    found, now = _find(session, [str(task.id) for task in waits]), db.now(session)
    built_in = select(Task).where(Task.id.in_(task.id for task in waits), Task.wait_scope.is_not(None))
    rows = {row.id: row for row in session.scalars(built_in)}
    for task in (task for task in waits if task.id in rows):
        timeout = timedelta(seconds=WAIT_TIMEOUT)
        with suppress(*times.SCHEDULE_ERRORS):
            timeout = min(timeout, times.period_length(found.first_of(found.by_id[task.id]), now) or timeout)
        for each in (task, rows[task.id]):  # a task of a bulk request is no row of the ORM
            each.timeout = each.default_timeout = timeout


def _find(session: Session, keys: Sequence[str]) -> awaited.Tasks:
    session.flush()
    return awaited.find(partial(shards.ask_each, session), set(keys))


def _call_errors(args: Sequence[Any], kwargs: Mapping[str, Any], found: awaited.Tasks, scope: Scope) -> Iterator[str]:
    keys = awaited.keys_of(kwargs)
    if args or kwargs.keys() - {"tasks", "ahead"} or not keys:
        yield awaited.INVALID
    for key in keys:
        if key in found.by_key and not found.get(key, scope):
            yield _unreadable(key)


def _unreadable(key: str) -> str:
    return f"{awaited.unknown(key)} Give the name or ID of a task that exists, and that your key can read."


def find_cycles(session: Session, tasks: Mapping[int, Any]) -> dict[int, Any]:
    """Return an error for each of these saved tasks that would wait for itself.

    It reads after the lock, so of two changes that close a cycle together, the second sees the first.
    """
    if not tasks:
        return {}
    session.flush()
    db.lock(shards.coordinator(session), db.Lock.CHAINS)
    graph = awaited.find_needed(partial(shards.ask_each, session), {str(task.id) for task in tasks.values()})
    needed_by = defaultdict(list)
    for row in graph.by_id.values():
        needed_by[row.predecessor_id].append(row.id)
        for key in awaited.keys_of(row.wait_kwargs):
            if key in graph.by_key:
                needed_by[graph.by_key[key].id].append(row.id)
    problems: dict[int, Any] = {}
    for index, task in tasks.items():
        if task.id not in graph.by_id:
            continue
        row, later = graph.by_id[task.id], _find_later(needed_by, task.id)
        for key in awaited.keys_of(row.wait_kwargs):
            if key in graph.by_key and graph.by_key[key].id in later:
                problems[index] = {"kwargs": {"tasks": [_cycle(key)]}}
        if row.predecessor_id in later:
            problems.setdefault(index, {"schedule": {"task": [_cycle(row.schedule["task"])]}})
    return problems


def _find_later(needed_by: Mapping[UUID | None, Sequence[UUID]], start: UUID) -> set[UUID]:
    """Return a task, and the tasks that cannot succeed before it."""
    seen, remaining = {start}, [start]
    while remaining:
        for task_id in needed_by.get(remaining.pop(), ()):
            if task_id not in seen:
                seen.add(task_id)
                remaining.append(task_id)
    return seen


def _cycle(key: str) -> str:
    return f"With {key}, the task would wait for itself in a cycle. Choose another task."


def warnings(session: Session, tasks: Sequence[Any]) -> dict[UUID, list[str]]:
    """Return the warnings about the waits among saved tasks."""
    waits = list(find_waits(session, tasks).values())
    if not waits:
        return {}
    session.flush()
    keys = {key for task in waits for key in awaited.keys_of(task.kwargs)}
    try:
        found = awaited.find(partial(reading.ask_each, session), keys)
    except errors.Unavailable:  # a warning must not make a change wait for another shard
        return {}
    scope = Scope.of_actor(actors.current(session))
    return {task.id: [each.text for each in wait_obstacles.of_call(task.kwargs, found, scope)] for task in waits}
