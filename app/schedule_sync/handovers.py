"""Takes the schedule back from an app that has sent calls itself, and gives a fallback the facts that it needs."""

import logging
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors
from app.dispatch import planning, positions
from app.enums import IN_USE, TaskState
from app.models import SourceEntry, SourceGate, Task
from app.schedule_sync import entries, gates
from app.tasks.pauses import stops
from punctual.celery.scheduler.protocol import FIRING_TIME, GAP, Beats

Fields = Mapping[str, Any]

log = logging.getLogger(__name__)


class ShardState(NamedTuple):
    is_held: bool
    fires_until: datetime | None
    beats: Beats


def accept(session: Session, now: datetime, source: str, report: Fields, *, is_holder: bool) -> ShardState:
    """Record the calls that a process has sent, and open the gate in the same transaction if it confirms."""
    _continue_after_calls(session, now, source, report["sent"])
    is_held = gates.is_closed(session, source)
    # without any fallback, only the first request with changes ends the wait, because it follows the last of the calls
    if is_holder and (report["has_fallback"] or gates.has_fallback(session, source)):
        gate = gates.lock(session, now, source)
        _succeed(session, now, gate, report)
        if report["has_fallback"]:
            gate.process = report["process"]
            gate.open_until = gate.open_until or now
            if report["confirms"]:
                # Not from now: the request may be old, and the process may never get the response.
                gate.open_until = max(gate.open_until, min(report["confirms"], now) + FIRING_TIME)
    return ShardState(is_held, gates.fires_until(session, now, source), gates.check_beats(session, now))


def _succeed(session: Session, now: datetime, gate: SourceGate, report: Fields) -> None:
    """Take over from another process whose fallback may have begun."""
    if gate.process != report["process"] and gate.open_until and gate.open_until + GAP < now:
        gate.held_until = now + gates.SETTLING_TIME  # if it is alive, it reports its calls meanwhile
        if gate.storage != report["storage"]:
            _skip_unknown(session, now, gate.source, gate.open_until)
    gate.storage = report["storage"]


def _skip_unknown(session: Session, now: datetime, source: str, since: datetime) -> None:
    """Skip the slots that a process may have sent, because its file of last runs is not available."""
    log.warning("skipping the slots of %s since %s, because its previous process may have sent them", source, since)
    keys = session.scalars(select(SourceEntry.key).where(SourceEntry.source == source)).all()
    for _, task in session.execute(entries.locked(source, keys)).all():
        if task.state == TaskState.ACTIVE and _slot_after(task, now, since) != _slot_after(task, now, now):
            _move(task, _slot_after(task, now, now))


def _continue_after_calls(session: Session, now: datetime, source: str, sent: Mapping[str, Fields]) -> None:
    for entry, task in session.execute(entries.locked(source, sent)).all() if sent else ():
        at, count = sent[entry.key]["last_run_at"], sent[entry.key]["total_run_count"]
        # a report is repeated if its response was lost, and it may name a run that Punctual has written back
        if task.state not in IN_USE or (task.last_run_at is not None and task.last_run_at >= at):
            continue
        slot = _slot_after(task, now, at)
        if task.max_runs is not None and slot != task.next_run_at:  # a one-time entry with a recurring schedule
            slot = None
        _move(task, slot)
        positions.note_fired(task, at, runs=0)
        entry.count_offset = max(entry.count_offset, count - task.run_count)


def _slot_after(task: Task, now: datetime, at: datetime) -> datetime | None:
    """Return the first unfired slot that a call at this time does not cover. The app sends without jitter."""
    if task.next_run_at is None:
        return None
    try:
        timetable = planning.timetable(task, now)
        if timetable.nominal(task.next_run_at) > at:
            return task.next_run_at
        return next((slot for slot in timetable.upcoming(at) if timetable.nominal(slot) > at), None)
    except (errors.Invalid, errors.TooSlow):  # a beat pauses such a task, and it must not hold up the others
        return task.next_run_at


def _move(task: Task, slot: datetime | None) -> None:
    if slot == task.next_run_at:
        return
    positions.move_to(task, slot)
    task.synced_version = 0
    if slot is None and task.state == TaskState.ACTIVE:
        task.state = TaskState.COMPLETED


def read_instructions(session: Session, source: str) -> tuple[list[str], dict[str, str]]:
    """Return the keys of the entries that a fallback must not send, and the anchors of the intervals by key."""
    is_withheld = stops.IS_PAUSED | ((Task.state == TaskState.COMPLETED) & SourceEntry.is_enabled)
    anchor = Task.schedule["anchor"].as_string()
    query = select(SourceEntry.key, is_withheld, anchor).join(Task, Task.id == SourceEntry.task_id)
    rows = session.execute(query.where(SourceEntry.source == source, is_withheld | anchor.is_not(None))).all()
    return [key for key, withheld, _ in rows if withheld], {key: at for key, _, at in rows if at}
