"""The targets that the filters of the lists offer."""

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import queries, shards
from app.models import Task
from app.obstacles import task_groups
from punctual.execution import project_targets
from web.access import auth


def for_filters(session: Session) -> list[str]:
    """Return the announced targets. A project's pattern would match no task, so the used functions replace it."""
    announced = {each.target.name for each in queries.targets(session)}
    names = set(filter(project_targets.patterns_for, announced))
    if names != announced:
        names.update(*shards.ask_each(session, _used_functions))
    return sorted(names)


def _used_functions(session: Session) -> set[str]:
    used = {group.target for group in task_groups.find(session) if project_targets.split(group.target)}
    actor = auth.actor()
    if used and actor and actor.is_restricted:  # only a query of the model has the key's restriction
        return set(session.scalars(select(Task.target).where(Task.target.in_(used)).distinct()))
    return used
