"""Group paused tasks by their pause, so that resuming a selection ends no pause by accident."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, queries
from app.access import actors
from app.enums import TaskState
from app.models import Task
from app.queries import TaskHealth

MAX_GAP = timedelta(seconds=10)
"""Maximum time between two tasks of one pause. An action on selected tasks pauses them one after the other."""

LONG_AGO = datetime.min.replace(tzinfo=UTC)
"""The time of a pause that is no longer in the audit log."""


@dataclass(kw_only=True)
class Pause:
    """Tasks that one actor paused together, with one note."""

    note: str | None
    health: TaskHealth
    """The health of the task that was paused first. It names the actor and the time."""
    is_own: bool
    tasks: list[Task] = field(default_factory=list)

    @property
    def versions(self) -> dict[UUID, int]:
        return {task.id: task.version for task in self.tasks}

    @property
    def form_value(self) -> str:
        """The text for `parse_versions`."""
        return " ".join(f"{task.id}:{task.version}" for task in self.tasks)


def find(session: Session, task_ids: Collection[UUID]) -> list[Pause]:
    """Return the pauses of these tasks, latest first."""
    tasks = session.scalars(select(Task).where(Task.id.in_(task_ids), Task.state == TaskState.PAUSED)).all()
    health = queries.health(session, [task.id for task in tasks])
    actor = actors.current(session)
    times = {task.id: health[task.id].paused_at or LONG_AGO for task in tasks}
    pauses: list[Pause] = []
    by_origin: dict[tuple[str | None, str | None], Pause] = {}
    for task in sorted(tasks, key=lambda each: times[each.id], reverse=True):
        its = health[task.id]
        pause = by_origin.get((its.paused_by_id, task.note))
        if pause is None or times[pause.tasks[-1].id] - times[task.id] > MAX_GAP:
            pause = Pause(note=task.note, health=its, is_own=actor is not None and actor.id == its.paused_by_id)
            by_origin[its.paused_by_id, task.note] = pause
            pauses.append(pause)
        pause.tasks.append(task)
        pause.health = its
    return pauses


def need_confirmation(pauses: Sequence[Pause], selected: int) -> bool:
    """Return whether resuming `selected` tasks may end a pause that the user does not have in mind.

    People may share a key, so a note counts too if the user has selected more than the tasks of its pause.
    """
    if len(pauses) != 1:
        return bool(pauses)
    [pause] = pauses
    return not pause.is_own or (bool(pause.note) and selected > len(pause.tasks))


def suggested(pauses: Sequence[Pause]) -> Pause | None:
    """Return the pause that the user most likely wants to end: their latest one, if there is a choice."""
    if len(pauses) == 1:
        return None
    return next((pause for pause in pauses if pause.is_own), None)


def parse_versions(form_values: Iterable[str]) -> dict[UUID, int]:
    """Return the versions that the tasks of the ticked pauses had when the user saw them. May raise Malformed."""
    pairs = (word.partition(":") for text in form_values for word in text.split())
    try:
        return {UUID(task_id): int(version) for task_id, _, version in pairs}
    except ValueError as exc:
        raise errors.Malformed("The selection is not valid. Select the tasks again.") from exc
