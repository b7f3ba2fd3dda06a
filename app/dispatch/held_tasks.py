"""The condition that the gate of its source holds a task. `app.schedule_sync.gates` opens and closes the gates."""

from sqlalchemy import Interval, case, exists, false, func, literal_column, or_

from app.models import SourceEntry, SourceGate, Task

# Not the start of the statement: a beat must read this time after the time up to which it fires.
_NOW = func.clock_timestamp()

_MAX_GAP = literal_column("interval '10 seconds'", Interval())

HAD_OUTAGE = func.greatest(SourceGate.reported_at, SourceGate.watched_at) < _NOW - _MAX_GAP
"""Neither a beat nor a request has touched the gate lately. So it is closed before any returning process has run."""

NEEDS_WATCH = SourceGate.watched_at < _NOW - literal_column("interval '2 seconds'", Interval())

IS_CLOSED = or_(HAD_OUTAGE, SourceGate.held_until > _NOW, func.coalesce(SourceGate.open_until < _NOW, false()))

_ANY_IS_CLOSED = exists().where(IS_CLOSED)
_OWN_IS_CLOSED = exists().where(SourceEntry.task_id == Task.id, SourceGate.source == SourceEntry.source, IS_CLOSED)

IS_HELD = case((_ANY_IS_CLOSED, _OWN_IS_CLOSED), else_=false())
"""PostgreSQL reads the few gates once per statement, and looks up no task while all of them are open."""
