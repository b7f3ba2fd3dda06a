"""The second path from a run to a worker: a worker that is behind pulls unclaimed runs from PostgreSQL.

One statement chooses the runs, claims them, and returns the present definitions of their tasks.
"""

import logging
import math
from collections import defaultdict
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import text

from app import clock, db
from app.dispatch import batching
from app.messages import ASYNC_CANARY, CANARY, HTTP_REQUEST, MAY_OVERTAKE, SYSTEM_PREFIX, LineKey, Message
from app.runs import recent_months
from app.runs.attempts import claims

OVERDUE_AFTER = timedelta(seconds=1)
"""Time after its sending from which an unclaimed run shows that the workers are behind. It is shorter than
`outbox.SEND_TIMEOUT`, so that a run which the broker refuses again and again becomes overdue between two tries."""

RETURN_TIME = timedelta(seconds=2)
"""Time for which workers ignore a run that a pull has left to the beats."""

MAX_HOSTS = 200
"""Lines of HTTP calls that one search finds in a queue, because each call may have its own host."""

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
    """The unclaimed runs that share the first four values."""

    queue: str
    target: str
    resource: str
    """See `messages.resource_of`."""
    priority: int
    first_sent_at: datetime
    now: datetime
    """PostgreSQL's time when the line was read."""
    runs: int
    """Their number, up to MAX_COUNT."""
    duration: timedelta | None
    """The usual duration of a run, if it is known and the target permits batches."""

    @property
    def key(self) -> LineKey:
        return LineKey(self.queue, self.target, self.resource, self.priority)


class Share(NamedTuple):
    """The places that a line gets. A place holds a batch of `size` runs, or one run that must not share it."""

    places: int
    newest: int = 0
    """How many of the places are for the newest runs. The oldest runs get all that these leave."""
    size: int = 1

    @classmethod
    def alternating(cls, places: int, earlier: int, size: int = 1) -> "Share":
        """Return a share in which every second place of the line is for its newest runs, counting `earlier` ones."""
        return cls(places, (earlier + places) // 2 - earlier // 2, size)


class Search:
    """Finds the lines of a worker. Each search continues with the last host that the previous one has found."""

    def __init__(self) -> None:
        self.last_hosts: dict[str, str] = {}
        self.found = 0
        """The number of lines in the previous search."""

    def find_lines(self, queues: Collection[str]) -> list[Line]:
        """Return the lines of these queues: by priority, and then by the longest wait."""
        values = db.table_values("searched", queue=queues, after=(self.last_hosts.get(queue, "") for queue in queues))
        in_months = recent_months.ALL
        if self.found:  # an idle worker searches so rarely that the check would cost more than it saves
            in_months = recent_months.cached_condition()
        self.last_hosts = {}
        lines = []
        for number, *columns in _search_statement(in_months)(values):
            line = Line(*columns)
            lines.append(line)
            if number == MAX_HOSTS and line.target == HTTP_REQUEST:
                self.last_hosts[line.queue] = line.resource
        self.found = len(lines)
        return lines


@db.relayed
def claim(
    shares: Mapping[LineKey, Share], worker: str, claim_id: UUID
) -> tuple[dict[LineKey, list[Message]], claims.Claim]:
    """Claim runs of these lines. A run that shares no batch starts now.

    After Unavailable the claim may have succeeded, so call `attempts.requeue_unstarted`.
    """
    lines = list(shares)
    values: dict[str, Any] = db.table_values(
        "line",
        queue=(line.queue for line in lines),
        target=(line.target for line in lines),
        resource=(line.resource for line in lines),
        priority=(line.priority for line in lines),
        places=(share.places for share in shares.values()),
        newest=(share.newest for share in shares.values()),
        size=(share.size for share in shares.values()),
    )
    statement = _claim_statement(recent_months.cached_condition())
    claimed, positions = claims.execute(statement, values | {"worker": worker, "claim_id": claim_id})
    taken = defaultdict(list)
    for position, message in zip(positions, claimed.runs.values(), strict=True):
        taken[lines[position - 1]].append(message)
    _log_pulled(len(positions))
    return dict(taken), claimed


def _log_pulled(runs: int) -> None:
    _Unlogged.runs += runs
    if runs and clock.monotonic() > _Unlogged.since + LOG_INTERVAL:
        log.info("runs pulled from a backlog: %d", _Unlogged.runs)
        _Unlogged.runs, _Unlogged.since = 0, clock.monotonic()


_IN_MONTHS = "<in months>"
"""Stands for a result of `recent_months.condition`."""

# SQL statements, built once at import. These expressions are those of the index `ix_runs_unclaimed`.
_IN_TARGET = "coalesce(overflow, ''), coalesce(priority, 5)"
_SENT_AT = "coalesce(published_at, fired_at)"
_IS_FREE = f"""
    state IN ('pending', 'queued') AND waits_for IS NULL AND coalesce(lease_until <= statement_timestamp(), true)
    AND coalesce(expires_at, 'infinity') >= statement_timestamp() AND {_IN_MONTHS}
"""
_FROM_TARGET = f"FROM runs WHERE (queue, target) = (line_queue, line_target) AND {_IS_FREE}"
_FROM_LINE = f"{_FROM_TARGET} AND ({_IN_TARGET}) = (resource, line_priority)"

# The recursions jump from one target or line to the next in the index, because GROUP BY would read all waiting runs.
# The first row of each is only a starting point. The limit of the count is a subquery, because PostgreSQL may sort the
# whole line if it expects fewer runs than a limit that it knows.
_FIND_LINES = f"""
    WITH RECURSIVE waiting (line_queue, after, line_target) AS (
        SELECT *, '' FROM unnest(CAST(:searched_queue AS text[]), CAST(:searched_after AS text[]))
        UNION ALL
        SELECT line_queue, after, following.target FROM waiting, LATERAL (
            SELECT target FROM runs WHERE queue = line_queue AND target > line_target AND {_IS_FREE}
            ORDER BY target, {_IN_TARGET}, {_SENT_AT} LIMIT 1
        ) AS following
    ), lines (number, line_queue, line_target, resource, line_priority, first_sent_at) AS (
        SELECT 0, line_queue, line_target, CASE WHEN line_target = '{HTTP_REQUEST}' THEN after ELSE '' END, -2,
            CAST(NULL AS timestamptz)
        FROM waiting WHERE line_target <> ''
        UNION ALL
        SELECT number + 1, line_queue, line_target, following.* FROM lines, LATERAL (
            SELECT {_IN_TARGET}, {_SENT_AT} {_FROM_TARGET} AND ({_IN_TARGET}) > (resource, line_priority)
            ORDER BY {_IN_TARGET}, {_SENT_AT} LIMIT 1
        ) AS following
        WHERE number < {MAX_HOSTS}
    )
    SELECT *, statement_timestamp(),
        (SELECT count(*) FROM (SELECT {_FROM_LINE} ORDER BY {_SENT_AT} LIMIT (SELECT {MAX_COUNT})) AS counted),
        (SELECT duration FROM targets WHERE name = line_target AND is_batchable)
    FROM lines WHERE number > 0 ORDER BY line_priority DESC, first_sent_at
"""  # noqa: S608 - constants

# Locked runs are skipped, because another worker is taking or claiming them.
_CANDIDATES = f"""
    SELECT id, scheduled_for AS slot, task_id, target, queue, args, kwargs, handover, attempt, claim_id, "limit"
    {_FROM_LINE}
"""

# All deliveries of a target share one task, so an alert would wait for those of all other contacts.
_MAY_OVERTAKE = f"starts_with(target, '{SYSTEM_PREFIX}') AND kwargs -> 'notice' ? '{MAY_OVERTAKE}'"

# No other run may overtake an older run of its task. For the range, see `run_conditions.open_runs`. With NOT EXISTS,
# PostgreSQL may first read all open runs of the task. A run under a limit passes its turn to the oldest run of that
# limit in its line. For that one, the range and the order leave PostgreSQL only the index `ix_runs_admitted`.
_NEWEST = f"""
    WITH turns AS MATERIALIZED (
        SELECT * FROM (
            {_CANDIDATES} ORDER BY {_SENT_AT} DESC, scheduled_for DESC
            LIMIT newest * size + {MAX_SKIPPED} FOR UPDATE SKIP LOCKED
        ) AS candidate
        WHERE "limit" IS NOT NULL OR {_MAY_OVERTAKE} OR (
            SELECT id FROM runs WHERE task_id BETWEEN candidate.task_id AND candidate.task_id AND finished_at IS NULL
                AND {_IN_MONTHS}
                AND CASE WHEN scheduled_for < slot THEN state IN ('pending', 'queued') AND waits_for IS NULL END
            ORDER BY task_id LIMIT 1
        ) IS NULL
        LIMIT newest * size
    )
    SELECT * FROM turns WHERE "limit" IS NULL
    UNION ALL
    SELECT oldest.*
    FROM (SELECT "limit", count(*) FROM turns WHERE "limit" IS NOT NULL GROUP BY 1) AS limited (name, turns), LATERAL (
        {_CANDIDATES} AND "limit" BETWEEN limited.name AND limited.name ORDER BY "limit", scheduled_for
        LIMIT limited.turns FOR UPDATE SKIP LOCKED
    ) AS oldest
"""  # noqa: S608 - constants
_ROOM_FOR_OLDEST = "places * size - (SELECT coalesce(max(used), 0) FROM from_newest)"
_OLDEST = f"""
    {_CANDIDATES} AND id NOT IN (SELECT id FROM from_newest) ORDER BY {_SENT_AT}, scheduled_for
    LIMIT {_ROOM_FOR_OLDEST} FOR UPDATE SKIP LOCKED
"""  # noqa: S608 - constants

# `used` is the total weight up to a run, and one place holds the weight `size`. `may_share` is the rule of
# `run_messages.build`. A canary is left to the beats, because it must prove that the broker delivers.
# OFFSET keeps the order of the runs.
_MEASURED = f"""
    SELECT id, slot, may_share, is_for_beats, sum(CASE
        WHEN size = 1 OR NOT may_share THEN size
        ELSE least(size, 1 + size * bytes / {batching.MAX_BYTES})
    END) OVER (ROWS UNBOUNDED PRECEDING) AS used
    FROM ({{runs}}) AS run, LATERAL (
        SELECT
            attempt = 1 AND claim_id IS NULL AND max_lost IS DISTINCT FROM 0 AND message_headers = '{{{{}}}}'
                AS may_share,
            {claims.IS_LEFT_BEHIND} OR target IN ('{CANARY}', '{ASYNC_CANARY}') AS is_for_beats,
            CASE WHEN size > 1 THEN
                octet_length(concat(coalesce(run.args, args), coalesce(run.kwargs, kwargs), handover))
            END AS bytes
        FROM tasks WHERE tasks.id = task_id OFFSET 0
    ) AS task
"""  # noqa: S608 - constants
_CHOOSE = f"""
    chosen AS MATERIALIZED (
        SELECT position, size, CAST(NULL AS timestamptz) AS sent_at, picked.*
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
        UPDATE runs SET state = 'pending', lease_until = statement_timestamp() + {db.interval(RETURN_TIME)}
        FROM chosen WHERE runs.id = chosen.id AND scheduled_for = slot AND is_for_beats AND {_IN_MONTHS}
    )
"""  # noqa: S608 - constants


@lru_cache(maxsize=2)
def _claim_statement(in_months: str) -> db.DriverStatement:
    choice = _CHOOSE.replace(_IN_MONTHS, in_months)
    return claims.build(choice, starts="size = 1 OR NOT may_share", is_claimable=f"NOT is_for_beats AND {in_months}")


@lru_cache(maxsize=2)
def _search_statement(in_months: str) -> db.DriverStatement:
    return db.DriverStatement(text(_FIND_LINES.replace(_IN_MONTHS, in_months)), is_poll=True)
