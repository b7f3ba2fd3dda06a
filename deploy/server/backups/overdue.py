"""The work that a restored database would start at once: a list of it, and `punctual restore --hold`.

The hold is an ordinary maintenance. For its open runs, see `app.tasks.pauses.restored_runs`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from psycopg.rows import namedtuple_row

from app import errors
from app.tasks.timing.one_time import has_one_slot

Connection = psycopg.Connection[Any]

MAINTENANCE_NOTE = "Restored from a backup"
ONE_TIME_NOTE = "Overdue at a restore, and may have run after the backup. Resume it to run it now."

MAX_LISTED = 50
"""Tasks to name in each list."""


class Listed(NamedTuple):
    """A task, and the time that the list shows for it."""

    id: UUID
    name: str
    at: datetime


@dataclass(frozen=True, kw_only=True)
class Overdue:
    """The tasks that would run without a person's action."""

    one_time: list[Listed]
    recurring: list[Listed]
    with_open_runs: list[Listed]


def find(connection: Connection) -> Overdue:
    [(now,)] = connection.execute("SELECT now()")
    one_time, recurring = [], []
    # on the server, because a million tasks may be overdue
    with connection.transaction(), connection.cursor("overdue", row_factory=namedtuple_row) as cursor:
        rows: Iterable[Any] = cursor.execute(_FIND_OVERDUE)
        for task in rows:
            listed = Listed(task.id, task.name, task.next_run_at)
            if _has_one_slot(task, now):
                one_time.append(listed)
            elif task.is_firing:
                recurring.append(listed)
    with_open_runs = [Listed(*row) for row in connection.execute(_FIND_OPEN)]
    return Overdue(one_time=one_time, recurring=recurring, with_open_runs=with_open_runs)


def _has_one_slot(task: Any, now: datetime) -> bool:
    try:
        return has_one_slot(task, now)
    except (errors.Invalid, errors.TooSlow, ValueError, OverflowError):  # firing will pause the task, and say why
        return False


def describe(overdue: Overdue) -> str:
    """Return the lists for the operator."""
    lines = [
        *_list("Overdue one-time tasks", overdue.one_time, "due"),
        *_list("Overdue recurring tasks", overdue.recurring, "due since"),
        *_list("Tasks with open runs", overdue.with_open_runs, "oldest slot"),
    ]
    if not lines:
        return "No task is overdue, and no run is open."
    lines.append("These may have run after the backup, or may have been deleted, paused or skipped.")
    return "\n".join(lines)


def _list(title: str, tasks: list[Listed], label: str) -> list[str]:
    if not tasks:
        return []
    lines = [f"{title}: {len(tasks):,}"]
    for task in tasks[:MAX_LISTED]:
        name = task.name if task.name.isprintable() else ascii(task.name)
        lines.append(f"  {name}  ({label} {task.at.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ})")
    if len(tasks) > MAX_LISTED:
        lines.append(f"  and {len(tasks) - MAX_LISTED:,} more")
    return lines


def hold(connection: Connection) -> str:
    """Pause all tasks, and hold their open runs. No process may be running. Return the message for the operator."""
    with connection.transaction():
        one_time = [task.id for task in find(connection).one_time]  # again, because the operator may have taken long
        connection.execute(_HOLD_RUNS)
        connection.execute(_FREE_NAMES)
        _pause(connection, "id = ANY (%(ids)s)", ONE_TIME_NOTE, None, one_time)
        in_maintenance = _pause(connection, _JOINS_MAINTENANCE, MAINTENANCE_NOTE, "now", [])
        untimed = [Listed(*row) for row in connection.execute(_REMOVE_ENDS)]
    lines = [
        f"Held: no restored task runs until you resume it. Tasks in maintenance: {in_maintenance:,}.",
        "Start Punctual. Delete, pause or cancel the work that must not run. Then end the maintenance:",
        f"  punctual tasks resume --note '{MAINTENANCE_NOTE}'",
    ]
    if one_time:
        lines.append("The overdue one-time tasks stay paused. Resume each one to run it, or delete it.")
    lines += _list("Pauses that no longer end by themselves", untimed, "planned until")
    return "\n".join(lines)


def _pause(connection: Connection, condition: str, note: str, maintenance: str | None, ids: list[UUID]) -> int:
    values = {"note": note, "maintenance": maintenance, "ids": ids}
    return connection.execute(_PAUSE.format(condition=condition), values).rowcount


_IS_OF_USER = "NOT starts_with(target, 'punctual.')"
_IS_ONLY_DISABLED = "state = 'paused' AND disabled_reason IS NOT NULL AND NOT is_also_paused"
_IS_FIRING = "(state = 'active' OR state = 'paused' AND coalesce(resumes_at <= now(), false))"
_IS_UNFINISHED = "state = 'completed' AND id IN (SELECT task_id FROM runs WHERE finished_at IS NULL)"

# The end of an earlier maintenance would also start a one-time task.
_FIND_OVERDUE = f"""
    SELECT id, name, schedule, starts_at, ends_at, jitter, next_run_at, last_run_at, calendar_name, calendar_version,
        calendar_fired_until, slot_history, skips, {_IS_FIRING} AS is_firing,
        (SELECT working_days FROM calendars WHERE calendars.name = calendar_name) AS calendar_days
    FROM tasks
    WHERE next_run_at <= now() AND {_IS_OF_USER} AND disabled_reason IS NULL
        AND (state = 'active' OR state = 'paused' AND (resumes_at IS NOT NULL OR maintenance IS NOT NULL))
    ORDER BY next_run_at, name
"""  # noqa: S608 - constants

_FIND_OPEN = f"""
    SELECT task_id, min(task_name), min(scheduled_for) FROM runs WHERE finished_at IS NULL AND {_IS_OF_USER}
    GROUP BY task_id ORDER BY 3, 2
"""  # noqa: S608 - constants

_HOLD_RUNS = f"UPDATE runs SET waits_for = 'resume' WHERE finished_at IS NULL AND {_IS_OF_USER}"  # noqa: S608

# A completed task is paused too if its last run is open, because resuming it releases that run. Its name was free, so
# another task may have it.
_FREE_NAMES = f"""
    UPDATE tasks SET name = left(name, 150) || ' (' || id || ')'
    WHERE id IN (
        SELECT id FROM (
            SELECT id, row_number() OVER (PARTITION BY name ORDER BY state = 'completed', created_at DESC) AS position
            FROM tasks WHERE {_IS_OF_USER} AND (state IN ('active', 'paused') OR {_IS_UNFINISHED})
        ) AS named
        WHERE position > 1
    )
"""  # noqa: S608 - constants

# An app may have enabled its entry after the backup.
_JOINS_MAINTENANCE = f"{_IS_OF_USER} AND ({_IS_FIRING} OR {_IS_ONLY_DISABLED} OR {_IS_UNFINISHED})"

_PAUSE = """
    UPDATE tasks
    SET state = 'paused', note = %(note)s, maintenance = %(maintenance)s, resumes_at = NULL, updated_at = now(),
        is_also_paused = disabled_reason IS NOT NULL
    WHERE {condition}
"""

# These tasks do not join the maintenance, because its end could come before that of their pauses.
_REMOVE_ENDS = f"""
    WITH timed AS (SELECT id, resumes_at FROM tasks WHERE state = 'paused' AND resumes_at IS NOT NULL AND {_IS_OF_USER})
    UPDATE tasks SET resumes_at = NULL FROM timed WHERE tasks.id = timed.id RETURNING tasks.id, name, timed.resumes_at
"""  # noqa: S608 - constants
