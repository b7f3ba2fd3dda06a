"""The actor of a session: the holder of a key, or an app that calls over Celery.

A key may be restricted to queues and labels. This module adds the restriction to every query of the session, so that no
view can forget it. Other tasks seem not to exist for the holder of the key.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import ColumnElement, event, select
from sqlalchemy.orm import ORMExecuteState, Session, object_session, with_loader_criteria
from sqlalchemy.orm.attributes import set_committed_value

from app import errors, models, redaction
from app.enums import Role, Via
from app.models import Incident, Run, Task


@dataclass(frozen=True, kw_only=True)
class Actor:
    """A person or an app, with its permissions."""

    id: str
    """The id of the key, `admin` for the key in the settings, `oidc:…` for a person, or `celery` for an app."""
    name: str
    """The name of the key or person, or the process that sent the call."""
    role: Role
    via: Via
    key: str | None = None
    """The id of the key in the database, if it is stored there."""
    address: str | None = None
    queues: tuple[str, ...] | None = None
    """The actor sees only tasks in these queues. None permits all queues."""
    labels: Mapping[str, str] = field(default_factory=dict)
    """The actor sees only tasks with all of these labels."""
    limit: str | None = None
    """The limit of every task that the actor creates or changes."""

    @property
    def is_restricted(self) -> bool:
        return bool(self.labels) or self.queues is not None

    def can_see(self, queue: str, labels: Mapping[str, str]) -> bool:
        """Return whether the actor may see a task with this queue and these labels."""
        return (self.queues is None or queue in self.queues) and self.labels.items() <= labels.items()


def current(session: Session) -> Actor | None:
    """Return the actor of this session, or None if it is Punctual itself."""
    actor: Actor | None = session.info.get("actor")
    return actor


@contextmanager
def unrestricted(session: Session) -> Iterator[None]:
    """Let queries see all rows. The caller must reveal nothing about the tasks of other people."""
    actor = current(session)
    session.info["actor"] = None
    try:
        yield
    finally:
        session.info["actor"] = actor


def require_visible(session: Session, task: Task) -> None:
    """Raise Forbidden if the actor would not see this task after the change."""
    actor = current(session)
    if actor is None or actor.can_see(task.queue, task.labels):
        return
    restrictions = (
        [f"the labels {', '.join(f'{key}:{value}' for key, value in actor.labels.items())}"] if actor.labels else []
    )
    restrictions += [f"the queues {', '.join(actor.queues)}"] if actor.queues is not None else []
    raise errors.Forbidden(f"This key is restricted to {' and '.join(restrictions)}; the task would lie outside.")


def imposed_limit(session: Session, wanted: str | None) -> dict[str, str]:
    """Return the field `limit` if the actor's key imposes one. Raise Forbidden if a task has another limit."""
    actor = current(session)
    if actor is None or actor.limit is None:
        return {}
    if wanted not in {None, actor.limit}:
        raise errors.Forbidden(f"The tasks of this key must use the limit {actor.limit!r}, not {wanted!r}.")
    return {"limit": actor.limit}


@event.listens_for(Session, "do_orm_execute")
def _restrict_query(state: ORMExecuteState) -> None:
    """Add the actor's restrictions to a query."""
    actor = current(state.session)
    if actor is None or not actor.is_restricted or not state.is_select:
        return
    state.statement = state.statement.options(
        with_loader_criteria(Task, visible_tasks(actor), include_aliases=True),
        with_loader_criteria(Run, _visible_rows(actor, Run.task_id), include_aliases=True),
        with_loader_criteria(Incident, _visible_rows(actor, Incident.task_id), include_aliases=True),
    )


@event.listens_for(Task, "load")
@event.listens_for(Task, "refresh")
@event.listens_for(Run, "load")
@event.listens_for(Run, "refresh")
def _mask(row: Task | Run, *_: object) -> None:
    """Mask arguments and webhooks for actors below the role `editor`, so that no view can forget it."""
    session = object_session(row)
    actor = current(session) if session else None
    if actor is None or actor.role.includes(Role.EDITOR):
        return
    loaded = {name: row.__dict__[name] for name in (*redaction.FIELDS, "notify") if row.__dict__.get(name)}
    for name, shown in redaction.mask_fields(loaded).items():
        set_committed_value(row, name, shown)


def visible_tasks(actor: Actor) -> ColumnElement[bool]:
    """Return the condition that a restricted actor may see a task."""
    condition = ~models.is_system(Task)  # because notifications name the tasks of other people
    condition = condition & Task.labels.contains(dict(actor.labels)) if actor.labels else condition
    return condition & Task.queue.in_(actor.queues) if actor.queues is not None else condition


def _visible_rows(actor: Actor, task_id: Any) -> ColumnElement[bool]:
    """Return the condition that the actor may see the task of a run or incident, even if the task is deleted."""
    visible_task = select(_OWNER.c.id).where(_OWNER.c.id == task_id, ~models.is_system(_OWNER.c))
    if actor.labels:
        visible_task = visible_task.where(_OWNER.c.labels.contains(dict(actor.labels)))
    if actor.queues is not None:
        visible_task = visible_task.where(_OWNER.c.queue.in_(actor.queues))
    return visible_task.exists()


_OWNER: Any = Task.__table__.alias("owner")
"""The task of a run or incident. This is the plain table, because the ORM restricts queries of the class."""
