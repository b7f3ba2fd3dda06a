"""The lines of an export. A complete one also has limits, calendars, states and unmasked arguments.

`imported_states` gives these states to the tasks of an import.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, errors, queries, redaction, schemas, shards
from app.broker.apps.deferred_calls import DeferredCall
from app.db import run_conditions
from app.dispatch import planning
from app.enums import OPEN, TaskState, Wait
from app.json_values import format_time
from app.messages import SYSTEM_PREFIX
from app.models import Calendar, Limit, Run, Task
from app.runs import last_successes
from app.schedules import history
from app.tasks.calendars import calendars
from app.tasks.fields import columns
from app.tasks.history import versions
from app.tasks.import_export import outcomes
from app.tasks.timing import chains
from app.tasks.timing.one_time import is_one_time
from punctual.errors import error_lines

Line = dict[str, Any]

MAX_NOTE = 1_000
"""Characters of a note that an import accepts. The note of an automatic pause may be longer."""

OPEN_RUN = "The task is exported as completed, but its last run has not ended. Let it end here, or run it there."
HELD_RUNS = "The task is exported without its runs that a restore holds. Resume it here first, or run it there."
LARGE_OUTCOMES = (
    "The task is exported without some outcomes of its upstream task, whose results are too large or too deeply"
    " nested. Resume it here first."
)


@dataclass(frozen=True, kw_only=True)
class Batch:
    """Tasks for a complete export, and the facts that decide whether an import can create them."""

    now: datetime
    tasks: Sequence[Task]
    chained: Sequence[Task]
    """The same tasks and all tasks before them in their chains, predecessors first."""
    ids_by_name: Mapping[str, UUID]
    calls: Mapping[UUID, str | None]
    """The original messages of deferred calls."""
    unfinished: Collection[UUID]
    """The completed tasks that have an open run."""
    held: Collection[UUID]
    """The tasks whose runs `punctual restore --hold` holds."""
    outcomes: Mapping[UUID, Sequence[Any]]
    """The outcomes that paused followers have not run yet."""
    last_successes: Mapping[UUID, Line]


def importable(session: Session, tasks: Sequence[Task]) -> list[Task]:
    """Leave out completed tasks and their followers, because a masked export has no states."""
    stranded = chains.find_stranded(session, tasks)
    return [task for task in tasks if task.state != TaskState.COMPLETED and task.id not in stranded]


def masked(task: Task) -> Line:
    return redaction.mask_fields(columns.with_short_notify(versions.definition(task)))


def read_batch(session: Session, tasks: Sequence[Task]) -> Batch:
    """Read everything that `complete` needs, because that takes too long for an open transaction."""
    chained = chains.with_predecessors(session, tasks)
    calls = select(Task.id, Task.call).where(Task.id.in_(task.id for task in chained), Task.call.is_not(None))
    completed = [task.id for task in tasks if task.state == TaskState.COMPLETED]
    unfinished = select(Run.task_id).where(Run.task_id.in_(completed), Run.finished_at.is_(None))
    is_held = run_conditions.in_state(*OPEN) & run_conditions.waits_for(Wait.RESUME)
    held = select(Run.task_id).where(Run.task_id.in_(task.id for task in tasks), is_held)
    return Batch(
        now=db.now(session),
        tasks=tasks,
        chained=chained,
        ids_by_name=queries.ids_by_name(session, {task.name for task in chained}),
        calls=dict(session.execute(calls).all()),
        unfinished=set(session.scalars(unfinished)),
        held=set(session.scalars(held)),
        outcomes=outcomes.read(session, tasks),
        last_successes=shards.ask_by_task(session, [task.id for task in tasks], last_successes.export),
    )


def complete(batch: Batch, limits: Collection[str]) -> Iterator[Line]:
    """Yield a line for each task: its definition and state, or the reason why it is omitted."""
    lines: dict[UUID | None, Line] = {}
    reasons = {}
    for task in batch.chained:
        line = columns.with_short_notify(versions.definition(task))
        if reason := _obstacle(batch, task, line):
            reasons[task.id] = reason
            continue
        if predecessor := lines.get(task.predecessor_id):  # a completed follower may have an earlier name of it
            line["schedule"] = task.schedule | {"task": predecessor["name"]}
        elif task.predecessor_id:
            continue
        if task.limit not in limits:  # a task keeps the name of a deleted limit, which imports reject
            line["limit"] = None
        lines[task.id] = line
    for task in batch.tasks:
        if task.id not in lines:
            yield _omitted(task, reasons.get(task.id) or _without_predecessor(task))
            continue
        yield from _with_state(batch, task, lines[task.id])


def _with_state(batch: Batch, task: Task, definition: Line) -> Iterator[Line]:
    """Yield the line of a task, and further lines that name its work which stays behind."""
    line = definition | _state(task, batch.now)
    waiting = batch.outcomes.get(task.id, ())
    carried = outcomes.dump(task, waiting)
    if carried:
        line["origin"]["outcomes"] = carried
    if task.id in batch.last_successes:
        line["origin"]["last_success"] = batch.last_successes[task.id]
    yield line
    if task.id in batch.unfinished:
        yield _omitted(task, OPEN_RUN)
    elif task.id in batch.held:
        yield _omitted(task, HELD_RUNS)
    if len(carried) < len(waiting):
        yield _omitted(task, LARGE_OUTCOMES)


def _obstacle(batch: Batch, task: Task, definition: Line) -> str | None:
    """Return why an import could not create the same task, or None."""
    if task.state == TaskState.DELETED:
        return "It is deleted. Restore it first."
    if batch.ids_by_name.get(task.name) != task.id:
        return "It has completed, and another task has its name. Rename one of them first."
    call = batch.calls.get(task.id)
    if call and task.state != TaskState.COMPLETED and not DeferredCall.from_stored(call).is_plain():
        return "This deferred call has callbacks, or hidden or typed arguments. Let the app send it again."
    try:
        schemas.load(versions.SCHEMA, definition)
        planning.timetable(task, batch.now)
    except errors.Invalid as exc:
        problems = " ".join(error_lines(exc.errors))
        return f"It is no longer valid. {problems or exc.message}"
    return None


def _without_predecessor(task: Task) -> str:
    return f"Its upstream task {task.schedule['task']} is deleted or omitted. Give it another schedule first."


def _omitted(task: Task, reason: str) -> Line:
    return {"kind": "omitted", "name": task.name, "id": str(task.id), "reason": reason}


def _state(task: Task, now: datetime) -> Line:
    state: Line = {}
    # `chains.find_one_time` needs the count to see that a rule had only one slot
    has_ended_rule = task.state == TaskState.COMPLETED and not is_one_time(task.schedule)
    if task.max_runs is not None or has_ended_rule:
        state["run_count"] = task.run_count
    if task.state != TaskState.ACTIVE:
        state["state"] = task.state
    origin: Line = {"id": str(task.id)}
    if task.last_run_at:
        origin["last_run_at"] = task.last_run_at.isoformat()
    if task.state == TaskState.COMPLETED:
        return state | {"origin": origin}
    if slot := _next_slot(task, now):
        origin["next_run_at"] = format_time(slot)
    if task.state == TaskState.PAUSED:
        state["note"] = task.note and task.note[:MAX_NOTE]
        origin["has_pause"] = task.has_pause
        for name in ("maintenance", "auto_pause_reason", "disabled_reason"):
            if value := getattr(task, name):
                origin[name] = value
    if task.skips or task.resumes_at:
        dumped = versions.SCHEMA.dump(task)
        state |= {name: dumped[name] for name in ("resumes_at", "skips") if dumped[name]}
    return state | {"origin": origin}


def _next_slot(task: Task, now: datetime) -> datetime | None:
    """Return the next slot if the schedule alone does not give it: in a pause, or after an edit of the calendar."""
    if task.state != TaskState.PAUSED and not calendars.moves_slots(task):
        return None
    slot = planning.current(task, now).next_run_at
    without_edits = replace(planning.timetable(task, now), history=history.EMPTY)
    if task.state == TaskState.PAUSED or slot != without_edits.next_after(now):
        return slot
    return None


def calendar_lines(session: Session) -> list[Line]:
    rows = session.scalars(select(Calendar).order_by(Calendar.name))
    return [{"kind": "calendar", "name": row.name, **calendars.definition(row)} for row in rows]


def limit_lines(session: Session) -> list[Line]:
    """Return the limits of clients. Punctual creates its own ones again when it needs them."""
    query = select(Limit.name, Limit.concurrency, Limit.per_second).where(~Limit.name.startswith(SYSTEM_PREFIX))
    return [{"kind": "limit", **row._asdict()} for row in session.execute(query.order_by(Limit.name))]
