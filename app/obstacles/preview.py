"""Judges the stored tasks against workers that do not run yet, and stores nothing.

It reads every task that the change may break. Of the others it reads only some, for which a finding is likely.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from sqlalchemy import Select, Text, cast, func, literal_column, select, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session

from app import db
from app.enums import TaskState
from app.messages import COMMAND
from app.models import Survey, Task, TaskObstacle, UncheckedTask
from app.monitoring import offers
from app.monitoring.obstacle import Obstacle
from app.monitoring.offers import Offer
from app.obstacles import changes, files, rules, survey, task_groups
from app.queries import obstacles
from app.queries.bounds import AtLeast
from app.queries.obstacles import Cause, Example

MAX_SUSPECTS = 6_000
"""Maximum number of tasks that are read although the change cannot break them. It keeps the check under a second."""

MAX_OF_SELECTION = 2_000
"""Maximum number of these tasks in one selection, so that a large one does not hide the others."""


class Setup(NamedTuple):
    """The offers of all workers, and the channels if they are known."""

    offers: Sequence[Offer]
    channels: Collection[str] | None

    def serving(self, queue: str) -> list[Offer]:
        return [offer for offer in self.offers if offer.queues is None or queue in offer.queues]


class Findings(NamedTuple):
    """The obstacles and risks after a change."""

    new: list[Cause]
    remaining: list[Cause]
    """The causes that their tasks had before. The counts are `AtLeast` if further tasks may have them."""


class _Selection(Protocol):
    def restrict(self, query: Select[*tuple[Any, ...]], after: UUID) -> Select[*tuple[Any, ...]]:
        """Let a query return the selected tasks after an id, in the order of their ids."""


class _WithChannels(NamedTuple):
    """The tasks with one list of channels, in JSON."""

    channels: str

    def restrict(self, query: Select[*tuple[Any, ...]], after: UUID) -> Select[*tuple[Any, ...]]:
        column = literal_column(_CHANNELS, JSONB)
        value = cast(cast(self.channels, Text), JSONB)
        query = query.where(text(_HAS_CHANNELS), column.between(value, value), Task.id > after)
        return query.order_by(column, Task.id)  # as in `Group.restrict`


class _Listed(NamedTuple):
    """The tasks with the first ids that a query returns."""

    ids: Select[UUID]

    def restrict(self, query: Select[*tuple[Any, ...]], after: UUID) -> Select[*tuple[Any, ...]]:
        ids = func.array(self.ids.limit(MAX_OF_SELECTION + 1).correlate(None).scalar_subquery())
        return query.where(Task.id == func.any(ids), Task.id > after).order_by(Task.id)


@files.caching()
def compare(session: Session, present: Setup, coming: Setup) -> Findings:
    """Return the findings of this shard's active tasks after a change. A queue without an offer fits every task."""
    db.join_by_key(session, in_index_order=True)
    comparison = _Comparison(session, present, coming)
    affected, suspects = comparison.select()
    for selection in affected:
        for call in _read_all(session, selection):
            comparison.judge(call)
    budget, is_cut = MAX_SUSPECTS, False
    for selection in suspects:
        limit = min(budget, MAX_OF_SELECTION)
        calls = _read(session, selection, task_groups.FIRST_ID, limit + 1)
        is_cut |= len(calls) > limit
        budget -= min(len(calls), limit)
        for call in calls:
            comparison.judge(call)
        if is_cut and not budget:
            break
    remaining = list(comparison.remaining.values())
    if is_cut:
        remaining = [replace(cause, count=AtLeast(cause.count)) for cause in remaining]
    return Findings(list(comparison.new.values()), remaining)


class _Comparison:
    def __init__(self, session: Session, present: Setup, coming: Setup) -> None:
        self.session = session
        self.present = present
        self.coming = coming
        state = session.scalar(select(Survey))
        self.surveyed = offers.load_by_queue(session, state.known_offers) if state else {}
        """The offers that the stored obstacles describe. They may be those before the previous reload."""
        self.unfinished = survey.unfinished_groups(state) if state else set()
        self.new: dict[Obstacle, Cause] = {}
        self.remaining: dict[Obstacle, Cause] = {}
        self.counted: set[UUID] = set()

    def before(self, queue: str) -> Sequence[Offer]:
        """Return the present offers of a queue, or its last ones if its workers have failed."""
        return self.present.serving(queue) or self.surveyed.get(queue) or [offers.FITTING]

    def select(self) -> tuple[list[_Selection], list[_Selection]]:
        """Return the tasks that may break, and those that may have a finding already."""
        affected: list[_Selection] = []
        suspects: list[_Selection] = [_Listed(_WITH_OBSTACLES), _Listed(select(UncheckedTask.task_id))]
        if self.coming.channels is not None:
            for names, as_json in self.session.execute(_CHANNEL_LISTS):
                unknown = set(names or ()).difference(self.coming.channels)
                if unknown.intersection(self.present.channels or ()):
                    affected.append(_WithChannels(as_json))
                elif unknown:
                    suspects.append(_WithChannels(as_json))
        unsurveyed = []
        for group in task_groups.find(self.session):
            after = self.coming.serving(group.queue)
            if group.state != TaskState.ACTIVE or not after:
                continue
            if changes.may_break(group.target, self.before(group.queue), after):
                affected.append(group)
            elif not self.is_surveyed(group, after):
                unsurveyed.append(group)
        return affected, [*suspects, *sorted(unsurveyed, key=self.rank)]

    def rank(self, group: task_groups.Group) -> tuple[bool, bool]:
        """Order groups by how likely a finding is, so that harmless changes do not use up MAX_SUSPECTS first."""
        after = self.coming.serving(group.queue)
        may_break = changes.may_break(group.target, self.surveyed.get(group.queue, ()), after)
        return not offers.is_missing(group.target, after), not may_break

    def is_surveyed(self, group: task_groups.Group, after: Sequence[Offer]) -> bool:
        """Return whether the stored obstacles of a group also hold with these offers."""
        if group.target == COMMAND and any(offer.files for offer in after):  # no offer shows that a file is gone
            return False
        if group in self.unfinished:
            return False
        return not changes.may_differ(group.target, self.surveyed.get(group.queue, ()), after)

    def judge(self, call: rules.Call) -> None:
        if call.id in self.counted:  # selections may overlap
            return
        findings = rules.judge(call, self.coming.serving(call.queue) or [offers.FITTING], self.coming.channels)
        if not findings:
            return
        self.counted.add(call.id)
        earlier = rules.judge(call, self.before(call.queue), self.present.channels)
        for finding in findings:
            cause = Cause(obstacle=finding, count=1, examples=[Example(call.id, call.name)])
            obstacles.merge(self.remaining if finding in earlier else self.new, cause)


def _read_all(session: Session, selection: _Selection) -> Iterator[rules.Call]:
    after = task_groups.FIRST_ID
    while calls := _read(session, selection, after, survey.BATCH):
        yield from calls
        after = calls[-1].id


def _read(session: Session, selection: _Selection, after: UUID, limit: int) -> list[rules.Call]:
    query = selection.restrict(survey.CALLS.where(text("tasks.state = 'active'")), after)
    return [rules.Call._make(row) for row in session.execute(query.limit(limit))]


_WITH_OBSTACLES = select(TaskObstacle.task_id).where(TaskObstacle.predecessor_queue.is_(None))

# The literals match `ix_tasks_channels`. The recursion jumps from one list to the next in that index.
_CHANNELS = "(notify -> 'channels')"
_HAS_CHANNELS = f"state = 'active' AND {_CHANNELS} <> '[]'"
_CHANNEL_LISTS = text(f"""
    WITH RECURSIVE found (names) AS (
        (SELECT {_CHANNELS} FROM tasks WHERE {_HAS_CHANNELS} ORDER BY 1 LIMIT 1)
        UNION ALL
        SELECT following.* FROM found, LATERAL (
            SELECT {_CHANNELS} FROM tasks WHERE {_HAS_CHANNELS} AND {_CHANNELS} > found.names ORDER BY 1 LIMIT 1
        ) AS following
    )
    SELECT names, CAST(names AS text) FROM found
""")  # noqa: S608 - constants
