"""Finds the targets that workers have announced. A shard knows only those of its own workers, which may start last."""

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Any

from sqlalchemy import ARRAY, Text, any_, bindparam, select
from sqlalchemy.orm import Session

from app import db, errors, settings
from app.db import shards
from app.models import Target
from app.shards import availability
from punctual.execution import project_targets


def find_targets(session: Session, names: Collection[str]) -> dict[str, Any]:
    """Return the rows of these targets, from the current shard or else from the first other one that answers."""
    found = _read(session, names)
    for shard in range(shards.count()):  # also in a rehearsal, which copies no targets
        # connected apps announce their targets to all shards, and other apps to none
        missing = [name for name in names if name not in found and not settings.load().external_queue(name)]
        if missing and shard != shards.current():
            with suppress(errors.Unavailable):
                found |= availability.attempt(shard, partial(_read_separately, missing))
    return found


def _read_separately(names: Collection[str]) -> dict[str, Any]:
    with db.statement() as session:
        return _read(session, names)


def _read(session: Session, names: Collection[str]) -> dict[str, Any]:
    """Return the row of each target, or of the pattern that covers it."""
    wanted = {pattern for name in names for pattern in project_targets.patterns_for(name)}
    rows = {row.name: row for row in db.execute(session, _TARGETS, {"names": list(wanted)})}
    return {name: rows[pattern] for name in names if (pattern := project_targets.find_pattern(name, rows))}


_TARGETS = select(Target.__table__).where(Target.name == any_(bindparam("names", type_=ARRAY(Text()))))
