"""The queue of a task. A task of another app uses the queue that the app announces, if the settings allow it."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Text, or_, select, tuple_, update
from sqlalchemy.orm import Session

from app import db, errors, models, settings, shards
from app.broker import queue_names
from app.broker.apps import app_queues
from app.db import run_conditions
from app.enums import CLAIMABLE
from app.messages import DEFAULT_QUEUE, UPSTREAM_WAIT
from app.models import Run, Target, Task
from app.monitoring import nodes


def choose(session: Session | None, target: str, queue: str, *, is_given: bool, names_tasks: bool = True) -> str:
    """Return the queue for a target. Raise Invalid if a client gave a queue that the target may not use.

    `names_tasks` is false if the call lacks the argument of the built-in `upstream.wait`.
    """
    allowed = settings.load().allowed_queues(target)
    if not allowed:
        return _own_queue(queue, is_given=is_given)
    if queue in allowed:
        return queue
    if target == UPSTREAM_WAIT and names_tasks and not _is_wait_of_app(session, allowed):
        return _own_queue(queue, is_given=is_given)
    if is_given and queue != DEFAULT_QUEUE:
        names = " or ".join(map(repr, allowed))
        advice = f"{target} uses the queue {names}. Change this in PUNCTUAL_EXTERNAL_TARGETS, or omit the queue."
        raise errors.Invalid(errors={"queue": [advice]})
    if settings.ANY_QUEUE in settings.load().queue_patterns(target):
        # a worker stores a route only after it has settled, which this process may notice a second later
        allowed += app_queues.load().known
    announced = session.get(Target, target) if session and len(allowed) > 1 else None
    return announced.queue if announced and announced.queue in allowed else allowed[0]


def _is_wait_of_app(session: Session | None, allowed: Sequence[str]) -> bool:
    """Return whether another app has its own `upstream.wait`. A pattern that matches every name does not show that."""
    announced = session.get(Target, UPSTREAM_WAIT) if session else None
    return settings.load().names_external(UPSTREAM_WAIT) or (announced is not None and announced.queue in allowed)


def _own_queue(queue: str, *, is_given: bool) -> str:
    if queue in settings.load().external_queues or queue == settings.APP_DEFAULT_QUEUE:
        if is_given:
            raise errors.Invalid(errors={"queue": ["This queue belongs to another app. Use a queue of Punctual."]})
        return DEFAULT_QUEUE
    with shards.on(shards.FIRST):  # the same names must be valid in all shards
        name = queue_names.own(queue)
    if is_given and name.startswith("celery"):
        advice = (
            "Other Celery apps use this queue. Name the app's tasks and queue in PUNCTUAL_EXTERNAL_TARGETS,"
            " or set PUNCTUAL_QUEUE_PREFIX to get a separate queue of this name."
        )
        raise errors.Invalid(errors={"queue": [advice]})
    if is_given and name != queue and name.startswith(("punctual.dead", "punctual.deferred")):
        raise errors.Invalid(
            errors={"queue": [f"With its prefix this is {name}, which is reserved. Use another name."]}
        )
    return queue


def note_announced(session: Session, targets: Sequence[Mapping[str, Any]], consumed: Sequence[str]) -> set[str]:
    """Accept the routes and queues of an app that the settings allow with `@*`. Return their names."""
    patterns = settings.load().queue_patterns
    matching = [target for target in targets if settings.ANY_QUEUE in patterns(target["name"])]
    if not matching:
        return set()
    names = {*consumed, *(target["queue"] for target in matching if target.get("queue"))}
    return app_queues.store(session, names, nodes.processes(session))


def follow_routes(session: Session, now: datetime, routes: Mapping[str, str]) -> None:
    """Move tasks to the queues that an app announces for their targets. Call it before the targets are stored.

    Deferred calls stay, and so do tasks on another queue than the previous route, because somebody chose that one.
    """
    known = {row.name: row.queue for row in session.execute(select(Target.name, Target.queue))}
    previous = {target: known.get(target) or settings.load().external_queue(target) for target in routes}
    moved = [target for target in sorted(routes) if routes[target] != previous[target]]
    if moved:
        values = db.table_values(
            "route", target=moved, previous=(previous[name] for name in moved), queue=(routes[name] for name in moved)
        )
        route = db.parameter_table("route", target=Text(), previous=Text(), queue=Text()).c
        # a one-time task is completed as soon as it has fired
        waiting = select(Run.task_id).where(or_(*(run_conditions.in_state(state) for state in sorted(CLAIMABLE))))
        may_move = Task.call_id.is_(None) & (models.is_in_use(Task) | Task.id.in_(waiting))
        previous_routes = [(name, previous[name]) for name in moved]
        db.lock_rows(session, Task, tuple_(Task.target, Task.queue).in_(previous_routes), may_move)
        statement = (
            update(Task)
            .where(Task.target == route.target, Task.queue == route.previous, may_move)
            .values(queue=route.queue, version=Task.version + 1, updated_at=now)
        )
        db.execute(session, statement, values)
