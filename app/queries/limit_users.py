"""The tasks and keys that name a limit."""

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app import models, shards
from app.access import api_keys
from app.models import ApiKey, Task

MAX_NAMES = 20


@dataclass(frozen=True, kw_only=True)
class Users:
    """The number of tasks with the names of some, and the names of the valid keys."""

    tasks: int
    task_names: list[str]
    key_names: list[str]


def find(session: Session, now: datetime, name: str) -> Users:
    """Return the users of a limit. This reads all tasks, because their limits have no index."""
    query = select(Task.name, func.count().over().label("total")).where(Task.limit == name, models.is_in_use(Task))
    by_shard = shards.ask_each(session, lambda shard: shard.execute(query.order_by(Task.name).limit(MAX_NAMES)).all())
    keys = session.scalars(select(ApiKey).where(ApiKey.limit == name).order_by(ApiKey.name))
    return Users(
        tasks=sum(rows[0].total for rows in by_shard if rows),
        task_names=sorted(row.name for rows in by_shard for row in rows)[:MAX_NAMES],
        key_names=[key.name for key in keys if api_keys.is_valid(key, now)],
    )
