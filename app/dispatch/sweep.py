"""The second path from a run to a worker: a worker that is behind pulls unclaimed runs from PostgreSQL.

One statement chooses the runs, takes them, and returns the present definitions of their tasks.
"""

import logging
import math
import time
from collections import defaultdict, namedtuple
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple, cast
from uuid import UUID

from sqlalchemy import DateTime, Text, func, text, update

from app import db
from app.db import run_conditions
from app.dispatch import batching, outbox
from app.enums import CLAIMABLE, RunState
from app.messages import ASYNC_CANARY, CANARY, Message, RunReference
from app.models import Run, TaskLike
from app.runs import attempts, limits
from app.runs.attempts import claims

HOLD_TIME = timedelta(seconds=2)
"""Time for which other workers leave a run to the event loop for which it was taken."""

MAX_COUNT = 32
"""Runs of a line that are counted at most, so that a long backlog costs no more than a short one."""

MAX_SKIPPED = 64
"""Runs at the newest end of a line that a statement passes over because they must keep their order."""

LOG_INTERVAL = 5.0
"""Seconds between two log lines about a backlog."""

log = logging.getLogger(__name__)


class _Unlogged:
    runs = 0
    since = -math.inf


class Line(NamedTuple):
    """The unclaimed runs that share the first four values, and that no worker holds."""

    queue: str
    target: str
    resource: str
    """The host or target for which an event loop had no place. Empty for other runs."""
    priority: int
    first_sent_at: datetime
    now: datetime
    """PostgreSQL's time when the line was read."""
    runs: int
    """Their number, up to MAX_COUNT."""
    duration: timedelta | None
    """The usual duration of a run, if it is known and the target permits batches."""


class Share(NamedTuple):
    """The places that a line gets. A place holds a batch of `size` runs, or one run that must not share it."""

    places: int
    newest: int = 0
    """How many of the places are for the newest runs. The oldest runs get all that these leave."""
    size: int = 1


def find_lines(queues: Collection[str]) -> list[Line]:
    """Return the lines of these queues: by priority, and then by the longest wait."""
    return [Line(*row) for row in _FIND_LINES({"queues": list(queues)})]


def claim(shares: Mapping[Line, Share], worker: str, claim_id: UUID) -> tuple[dict[Line, list[Message]], claims.Claim]:
    """Claim runs of these lines. A run that shares no batch starts now.

    After Unavailable the claim may have succeeded, so call `attempts.requeue_unstarted`.
    """
    monotonic = time.monotonic()
    rows = _execute(_CLAIM, shares, {"worker": worker, "claim_id": claim_id, "for_pool": True})
    taken = _messages(shares, rows)
    runs = {message.id for messages in taken.values() for message in messages}
    return taken, attempts.Claim(runs, rows[0][2] if rows else next(iter(shares)).now, monotonic)


def hold(shares: Mapping[Line, Share]) -> list[Message]:
    """Take runs of these lines for an event loop. It claims them itself, because it must first know their hosts."""
    taken = _messages(shares, _execute(_HOLD, shares, {"for_pool": False})) if shares else {}
    return [message for messages in taken.values() for message in messages]


def _execute(statement: db.DriverStatement, shares: Mapping[Line, Share], values: dict[str, Any]) -> list[Any]:
    values |= db.table_values(
        "line",
        queue=(line.queue for line in shares),
        target=(line.target for line in shares),
        resource=(line.resource for line in shares),
        priority=(line.priority for line in shares),
        places=(share.places for share in shares.values()),
        newest=(share.newest for share in shares.values()),
        size=(share.size for share in shares.values()),
    )
    most = sum(share.places * share.size for share in shares.values())
    rows = statement(values | {"hold_time": HOLD_TIME}, rows=most)
    _Unlogged.runs += len(rows)
    if rows and time.monotonic() > _Unlogged.since + LOG_INTERVAL:
        log.info("runs pulled from a backlog: %d", _Unlogged.runs)
        _Unlogged.runs, _Unlogged.since = 0, time.monotonic()
    return rows


def _messages(shares: Mapping[Line, Share], rows: list[Any]) -> dict[Line, list[Message]]:
    lines, taken = list(shares), defaultdict(list)
    for position, may_share, _, *values in rows:
        run = cast("Run", _RunRow(*values[: len(_RunRow._fields)]))
        task = cast("TaskLike", _TaskRow(*values[len(_RunRow._fields) :]))
        taken[lines[position - 1]].append(outbox.message(task, run)._replace(is_batchable=may_share))
    return taken


@db.relayed
def add_overflow(resources: Mapping[RunReference, str]) -> None:
    """Move unclaimed runs to the lines of these hosts or targets, so that they do not block the runs of others."""
    sent_at = (reference.sent_at for reference in resources)
    _ADD_OVERFLOW(run_conditions.attempts_values(list(resources), resource=resources.values(), sent_at=sent_at))


# The columns that `outbox.message` reads. Objects of the ORM would cost more than executing the runs.
_RunRow = namedtuple(  # noqa: PYI024 - the models have the types
    "_RunRow",
    "id scheduled_for attempt target queue args kwargs limit trigger claim_id published_at expires_at caused_by"
    " handover due_at",
)
_TaskRow = namedtuple(  # noqa: PYI024
    "_TaskRow",
    "id name version schedule inherited_timezone priority args kwargs timeout max_lost message_headers"
    " message_priority sent_by",
)

# SQL statements, built once at import. These expressions are those of the index `ix_runs_unclaimed`.
_LINE = "target, coalesce(overflow, ''), coalesce(priority, 5)"
_SENT_AT = "coalesce(published_at, fired_at)"
_IS_FREE = f"""
    state IN ('pending', 'queued') AND waits_for IS NULL AND NOT {run_conditions.IS_HELD_FOR_LOOP}
    AND coalesce(expires_at, 'infinity') >= statement_timestamp()
"""
_FROM_LINE = f"FROM runs WHERE (queue, {_LINE}) = (line_queue, line_target, resource, line_priority) AND {_IS_FREE}"

# The recursion jumps from one line to the next in the index, because GROUP BY would read all waiting runs.
_FIND_LINES = db.DriverStatement(
    text(f"""
        WITH RECURSIVE lines (line_queue, line_target, resource, line_priority, first_sent_at) AS (
            SELECT unnest(CAST(:queues AS text[])), '', '', 0, CAST(NULL AS timestamptz)
            UNION ALL
            SELECT line_queue, following.* FROM lines, LATERAL (
                SELECT {_LINE}, {_SENT_AT} FROM runs
                WHERE queue = line_queue AND ({_LINE}) > (line_target, resource, line_priority) AND {_IS_FREE}
                ORDER BY {_LINE}, {_SENT_AT} LIMIT 1
            ) AS following
        )
        SELECT *, statement_timestamp(),
            (SELECT count(*) FROM (SELECT {_FROM_LINE} ORDER BY {_SENT_AT} LIMIT {MAX_COUNT}) AS counted),
            (SELECT duration FROM targets WHERE name = line_target AND is_batchable)
        FROM lines WHERE line_target <> '' ORDER BY line_priority DESC, first_sent_at
    """)  # noqa: S608 - constants
)

# Locked runs are skipped, because another worker is taking or claiming them.
_CANDIDATES = f"""
    SELECT id, scheduled_for AS slot, task_id, target, queue, args, kwargs, handover, attempt, claim_id, "limit"
    {_FROM_LINE}
"""

# A run must not overtake an older run of its task, or of its limit. For the range, see `run_conditions.open_runs`.
# With NOT EXISTS, PostgreSQL may first read all open runs of the task.
_NEWEST = f"""
    SELECT * FROM (
        {_CANDIDATES} ORDER BY {_SENT_AT} DESC, scheduled_for DESC
        LIMIT newest * size + {MAX_SKIPPED} FOR UPDATE SKIP LOCKED
    ) AS candidate
    WHERE "limit" IS NULL AND (
        SELECT id FROM runs WHERE task_id BETWEEN candidate.task_id AND candidate.task_id AND finished_at IS NULL
            AND CASE WHEN scheduled_for < slot THEN state IN ('pending', 'queued') AND waits_for IS NULL END
        ORDER BY task_id LIMIT 1
    ) IS NULL
    LIMIT newest * size
"""  # noqa: S608 - constants
_ROOM_FOR_OLDEST = "places * size - (SELECT coalesce(max(used), 0) FROM from_newest)"
_OLDEST = f"""
    {_CANDIDATES} AND id NOT IN (SELECT id FROM from_newest) ORDER BY {_SENT_AT}, scheduled_for
    LIMIT {_ROOM_FOR_OLDEST} FOR UPDATE SKIP LOCKED
"""  # noqa: S608 - constants

# `used` is the total weight up to a run, and one place holds the weight `size`. `may_share` is the rule of
# `outbox.message`. The beats send or cancel a run whose task has moved or was deleted, and a canary, because that
# must prove that the broker delivers. OFFSET keeps the order of the runs.
_MEASURED = f"""
    SELECT id, slot, may_share, is_for_beats, sum(CASE
        WHEN CAST(:for_pool AS boolean) AND NOT may_share THEN size
        ELSE least(size, 1 + size * bytes / {batching.MAX_BYTES})
    END) OVER (ROWS UNBOUNDED PRECEDING) AS used
    FROM ({{runs}}) AS run, LATERAL (
        SELECT
            attempt = 1 AND claim_id IS NULL AND max_lost IS DISTINCT FROM 0 AND message_headers = '{{{{}}}}'
                AS may_share,
            state = 'deleted' OR target IN ('{CANARY}', '{ASYNC_CANARY}')
                OR (target, queue) <> (run.target, run.queue) AND coalesce(run.args, run.kwargs) IS NULL
                AS is_for_beats,
            octet_length(concat(coalesce(run.args, args), coalesce(run.kwargs, kwargs), handover)) AS bytes
        FROM tasks WHERE tasks.id = task_id OFFSET 0
    ) AS task
"""  # noqa: S608 - constants
_HELD = "lease_until = statement_timestamp() + CAST(:hold_time AS interval)"
_CHOOSE = f"""
    WITH chosen AS MATERIALIZED (
        SELECT position, size, picked.*
        FROM unnest(
            CAST(:line_queue AS text[]), CAST(:line_target AS text[]), CAST(:line_resource AS text[]),
            CAST(:line_priority AS integer[]), CAST(:line_places AS integer[]), CAST(:line_newest AS integer[]),
            CAST(:line_size AS integer[])
        ) WITH ORDINALITY AS line (line_queue, line_target, resource, line_priority, places, newest, size, position),
        LATERAL (
            WITH from_newest AS MATERIALIZED (
                SELECT * FROM ({_MEASURED.format(runs=_NEWEST)}) AS measured WHERE used <= newest * size
            )
            SELECT * FROM from_newest
            UNION ALL
            SELECT * FROM ({_MEASURED.format(runs=_OLDEST)}) AS measured WHERE used <= {_ROOM_FOR_OLDEST}
        ) AS picked
    ), returned AS (
        UPDATE runs SET state = 'pending', {_HELD}
        FROM chosen WHERE runs.id = chosen.id AND scheduled_for = slot AND is_for_beats
    )
"""  # noqa: S608 - constants
_TAKE_CHOSEN = f"""
    FROM chosen WHERE runs.id = chosen.id AND scheduled_for = slot AND NOT is_for_beats
    RETURNING position, may_share, task_id, {", ".join(f'runs."{name}"' for name in _RunRow._fields)}
"""
_READ = f"""
    SELECT position, may_share, statement_timestamp(), {", ".join(f'claimed."{name}"' for name in _RunRow._fields)},
        task.*
    FROM claimed, LATERAL (SELECT {", ".join(_TaskRow._fields)} FROM tasks WHERE id = task_id OFFSET 0) AS task
    ORDER BY scheduled_for
"""  # noqa: S608 - constants
_HOLD = db.DriverStatement(text(f"{_CHOOSE}, claimed AS (UPDATE runs SET {_HELD} {_TAKE_CHOSEN}) {_READ}"))  # noqa: S608
_CLAIM = db.DriverStatement(
    text(f"""
        {_CHOOSE}, claimed AS (UPDATE runs SET {claims.values("size = 1 OR NOT may_share")} {_TAKE_CHOSEN}),
        counted AS ({limits.COUNT_LATE_STARTS}) {_READ}
    """)  # noqa: S608 - constants
)

_added = run_conditions.attempts_table(resource=Text(), sent_at=DateTime(timezone=True))
_ADD_OVERFLOW = db.DriverStatement(
    update(Run)
    .where(run_conditions.is_in_with_state(_added, CLAIMABLE), Run.waits_for.is_(None))
    .values(
        state=RunState.QUEUED,
        overflow=_added.c.resource,
        lease_until=None,
        published_at=func.coalesce(Run.published_at, _added.c.sent_at, func.statement_timestamp()),
    )
    .returning(Run.id)
)
