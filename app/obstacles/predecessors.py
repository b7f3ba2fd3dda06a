"""The obstacles of tasks whose upstream task is failing, paused or deleted, or whose awaited task is paused.

They pass down along `on: succeeded`. Each names only the direct upstream task, because a key may see no other.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import select, text
from sqlalchemy.orm import Session

from app import db, errors, shards
from app.access import actors
from app.enums import Health, ObstacleKind, TaskState
from app.messages import UPSTREAM_WAIT
from app.models import Survey, Task, TaskObstacle
from app.monitoring.incidents import CALL_FAILED_LAST
from app.monitoring.obstacle import Obstacle
from app.obstacles import survey as surveys
from app.pipelines import awaited, graph, reading
from app.queries.health import STATUS
from app.shards import availability, layout

REMEDIES = {
    ObstacleKind.PREDECESSOR_FAILING: "Repair the upstream task. This task runs after its next success.",
    ObstacleKind.PREDECESSOR_PAUSED: "Resume the upstream task.",
    ObstacleKind.PREDECESSOR_DELETED: "Restore the upstream task, or give this task another schedule.",
}

INHERITED_REMEDY = "The pipeline on the task's page shows the cause."

Inputs = Mapping[UUID, Sequence[UUID]]
"""The awaited tasks of each wait."""


class Trouble(NamedTuple):
    """A predecessor that does not work."""

    name: str
    status: str
    queue: str
    labels: Mapping[str, str]
    is_inherited: bool = False
    """Whether the status is that of an earlier task."""
    is_awaited: bool = False

    def blocks(self, *, needs_success: bool) -> bool:
        return needs_success or not (self.is_inherited or self.status == Health.FAILING)

    @property
    def obstacle(self) -> Obstacle:
        kind = ObstacleKind(f"predecessor_{self.status}")
        subject = f"The {'awaited' if self.is_awaited else 'upstream'} task {self.name}"
        if self.is_inherited:
            message = f"{subject} cannot run, because an earlier task is {self.status}."
            return Obstacle(kind=kind, message=message, remedy=INHERITED_REMEDY)
        if self.is_awaited:
            return Obstacle(kind=kind, message=f"{subject} is paused.", remedy="Resume it, or this wait times out.")
        return Obstacle(kind=kind, message=f"{subject} is {self.status}.", remedy=REMEDIES[kind])


def update_local(session: Session, now: datetime, survey: Survey) -> int:
    """Check the predecessors in this shard, if a task has changed, failed or recovered. Return the changes."""
    failing_digest = session.scalar(_FAILING_DIGEST)
    if failing_digest == survey.failing_digest:
        return 0
    survey.failing_digest = failing_digest
    # with shards, only all of them together know which task a name means
    return _update(session, now, {} if shards.others() else _read_inputs(session), {}, ())


def update_remote() -> int:
    """Check the tasks that need tasks of other shards, whose changes this one does not notice. Return the changes."""
    if not shards.others():
        return 0
    inputs: Inputs = {}
    with suppress(errors.Unavailable), db.transaction() as session:  # the last findings stay
        inputs = _read_inputs(session)
    with db.statement() as session:
        needed = {*session.scalars(_FOLLOWED), *chain(*inputs.values())}
    troubles: dict[UUID, Trouble | None] = {}
    checked: set[UUID] = set()
    for shard in shards.others():
        if chosen := {task_id for task_id in needed if layout.of_task(task_id) == shard}:
            with suppress(errors.Unavailable):
                troubles |= _find_remote_troubles(shard, chosen, inherits=True)
                checked |= chosen
    if not checked and not inputs:
        return 0
    with db.transaction() as session:
        if surveys.lock(session) is None:
            return 0
        return _update(session, db.now(session), inputs, troubles, checked)


def of_tasks(session: Session, tasks: Sequence[Task]) -> dict[UUID, Obstacle]:
    """Return the obstacles of active followers, as far as the session's actor may see them. Store nothing."""
    followers = [
        (task, task.predecessor_id) for task in tasks if task.predecessor_id and task.state == TaskState.ACTIVE
    ]
    followed = {predecessor_id for _, predecessor_id in followers}
    troubles = _find_troubles(session, {each for each in followed if layout.of_task(each) not in shards.others()})
    for shard in shards.others():
        if chosen := {task_id for task_id in followed if layout.of_task(task_id) == shard}:
            with suppress(errors.Unavailable):
                troubles |= _find_remote_troubles(shard, chosen)
    actor = actors.current(session)
    found = {}
    for task, predecessor_id in followers:
        trouble = troubles.get(predecessor_id)
        if trouble is None or (actor and not actor.can_see(trouble.queue, trouble.labels)):
            continue
        if trouble.blocks(needs_success=task.schedule.get("on", "succeeded") == "succeeded"):
            found[task.id] = trouble.obstacle
    return found


def _read_inputs(session: Session) -> Inputs:
    waits = graph.find_waits(session)
    keys = {key for wait in waits for key in awaited.keys_of(wait.kwargs)}
    tasks = awaited.find(partial(reading.ask_each, session), keys)
    inputs = {}
    for wait in waits:
        named = (tasks.get(key, awaited.Scope(**wait.wait_scope)) for key in awaited.keys_of(wait.kwargs))
        inputs[wait.id] = [task.id for task in named if task]
    return inputs


def _find_remote_troubles(shard: int, ids: Collection[UUID], *, inherits: bool = False) -> dict[UUID, Trouble | None]:
    find = partial(_find_troubles, ids=ids, inherits=inherits)
    return availability.attempt(shard, partial(db.run_in_transaction, find))


def _find_troubles(session: Session, ids: Collection[UUID], *, inherits: bool = False) -> dict[UUID, Trouble | None]:
    """Return the predecessors that do not work. None stands for a missing row, as after the restore of one shard.

    With `inherits`, a stored obstacle counts too.
    """
    if not ids:
        return {}
    troubles: dict[UUID, Trouble | None] = {}
    for row in db.execute(session, _BLOCKED, {"ids": list(ids)}) if inherits else ():
        troubles[row.id] = _inherited(row, row.kind)
    for row in db.execute(session, _TROUBLES, {"ids": list(ids)}):
        troubles[row.id] = Trouble(row.name, row.status, row.queue, row.labels) if row.status else None
    return troubles


def _inherited(task: Any, kind: str) -> Trouble:
    return Trouble(task.name, kind.removeprefix("predecessor_"), task.queue, task.labels, is_inherited=True)


def _update(
    session: Session, now: datetime, inputs: Inputs, remote: Mapping[UUID, Trouble | None], checked: Collection[UUID]
) -> int:
    """Store the obstacles. `checked` are the tasks of other shards that were read, and `remote` their troubles."""
    # read under the lock, because another beat may have checked a new follower meanwhile
    needed = {*session.scalars(_FOLLOWED), *chain(*inputs.values())}
    local = {task_id for task_id in needed if layout.of_task(task_id) not in shards.others()}
    unchecked = needed.difference(local, checked)
    troubles = _find_troubles(session, local) | dict(remote)
    stored = {row.task_id: row._asdict() for row in session.execute(_STORED)}
    beginnings = {(task_id, row["kind"]): row.pop("since") for task_id, row in stored.items()}
    tasks = db.execute(session, _WITH_FOLLOWERS, {"ids": [*troubles, *stored, *inputs]}).all()
    found = _Findings(tasks, troubles)
    for task in tasks:
        if task.id in stored and (task.predecessor_id in unchecked or (task.is_wait and task.id not in inputs)):
            found.add(task, stored[task.id])
    found.add_waits(inputs)
    ended = [(task_id, row["kind"]) for task_id, row in stored.items() if row != found.rows.get(task_id)]
    begun = []
    for task_id, row in found.rows.items():
        if row != stored.get(task_id):
            # an obstacle keeps its age if only its text has changed
            begun.append(row | {"since": beginnings.get((task_id, row["kind"]), now)})
    surveys.remove(session, ended)
    surveys.add(session, begun)
    return len(ended) + len(begun)


class _Findings:
    """The first obstacle of each task, as rows of `obstacles`. A new one passes down its chain."""

    def __init__(self, tasks: Sequence[Any], troubles: Mapping[UUID, Trouble | None]) -> None:
        self.tasks = tasks
        self.troubles = dict(troubles)
        self.rows: dict[UUID, dict[str, Any]] = {}
        self.followers = defaultdict(list)
        for task in tasks:
            self.followers[task.predecessor_id].append(task)
        self._pass_down(deque(troubles))

    def add(self, task: Any, row: dict[str, Any]) -> None:
        self._pass_down(deque(self._note(task, row)))

    def add_waits(self, inputs: Inputs) -> None:
        """Add the waits for a paused task, until none is left, because each may block the input of another one."""
        known = -1
        while known < len(self.rows):
            known = len(self.rows)
            for task in self.tasks:
                for trouble in map(self.troubles.get, inputs.get(task.id, ())):
                    if trouble and trouble.status == Health.PAUSED:
                        self.add(task, _row(task, trouble._replace(is_awaited=True)))

    def _note(self, task: Any, row: dict[str, Any]) -> list[UUID]:
        """Return the task if its followers must be checked again."""
        if task.id in self.rows:
            return []
        self.rows[task.id] = row
        self.troubles.setdefault(task.id, _inherited(task, row["kind"]))
        return [task.id]

    def _pass_down(self, remaining: deque[UUID]) -> None:
        while remaining:
            upstream_id = remaining.popleft()
            for task in self.followers[upstream_id]:
                # each key that sees the follower may know that its predecessor is missing
                missing = Trouble(task.predecessor, TaskState.DELETED, task.queue, task.labels)
                trouble = self.troubles[upstream_id] or missing
                if trouble.blocks(needs_success=task.needs_success):
                    remaining += self._note(task, _row(task, trouble))


def _row(task: Any, trouble: Trouble) -> dict[str, Any]:
    access = {"predecessor_queue": trouble.queue, "predecessor_labels": trouble.labels}
    return {"task_id": task.id, **vars(trouble.obstacle), **access}


_STORED = select(TaskObstacle.__table__).where(TaskObstacle.predecessor_queue.is_not(None))
# A failed call does not fail its run, so the followers still run.
_RUNS_FAIL = f"""(NOT {CALL_FAILED_LAST} OR (
    SELECT state FROM runs WHERE task_id = incidents.task_id AND scheduled_for = incidents.last_slot
) = 'failed')"""  # noqa: S608 - a constant
_FAILING_DIGEST = text(f"""
    SELECT concat(sum(uuid_hash_extended(task_id, 0))) FROM incidents
    WHERE closed_at IS NULL AND kind = 'failed' AND {_RUNS_FAIL}
""")  # noqa: S608 - a constant
_FOLLOWED = text("""
    SELECT DISTINCT predecessor_id FROM tasks WHERE predecessor_id IS NOT NULL AND state IN ('active', 'paused')
""")
# OFFSET keeps the lookups by key. A plan for a small table would read all tasks at each step.
_WITH_FOLLOWERS = text(f"""
    WITH RECURSIVE later (id) AS (
        SELECT unnest(CAST(:ids AS uuid[]))
        UNION
        SELECT follower.id FROM later, LATERAL (
            SELECT id FROM tasks WHERE predecessor_id = later.id AND state IN ('active', 'paused') OFFSET 0
        ) AS follower
    )
    SELECT task.* FROM later, LATERAL (
        SELECT id, name, queue, labels, predecessor_id, schedule ->> 'task' AS predecessor,
            coalesce(schedule ->> 'on', 'succeeded') = 'succeeded' AS needs_success,
            target = '{UPSTREAM_WAIT}' AND wait_scope IS NOT NULL AS is_wait, state
        FROM tasks WHERE id = later.id OFFSET 0
    ) AS task
    WHERE state IN ('active', 'paused')
    ORDER BY id
""")  # noqa: S608 - a constant
_BLOCKED = text("""
    SELECT task_id AS id, kind, task.* FROM obstacles, LATERAL (
        SELECT name, queue, labels FROM tasks WHERE id = task_id OFFSET 0
    ) AS task
    WHERE task_id = ANY (CAST(:ids AS uuid[])) AND predecessor_queue IS NOT NULL
""")
_TROUBLES = text(f"""
    SELECT * FROM unnest(CAST(:ids AS uuid[])) AS followed (id)
    LEFT JOIN LATERAL (
        SELECT name, queue, labels, CASE state WHEN 'deleted' THEN state ELSE {STATUS} END AS status
        FROM tasks WHERE tasks.id = followed.id OFFSET 0
    ) AS predecessors ON true
    WHERE status IS NULL OR status IN ('{Health.PAUSED}', '{TaskState.DELETED}') OR status = '{Health.FAILING}' AND (
        SELECT {_RUNS_FAIL} FROM incidents WHERE task_id = followed.id AND kind = 'failed' AND closed_at IS NULL
    )
""")  # noqa: S608 - constants
