"""Reads the rows of `runs` and their attempts as plain values. Uses SQL and no product code, whose errors could
otherwise hide here."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

import psycopg
from psycopg.rows import dict_row

NAME = r"substring(task_name FROM '^(?:shop\.\w+ )?(\S+)')"
"""The name of a run's task. For a deferred call it is the id of the call, which follows the target."""

RUNS = f"""
SELECT id::text AS run, {NAME} AS task, scheduled_for AS slot, target, trigger, state, reason, missed, attempt,
       fired_at, published_at, started_at, attempt_started_at, finished_at
FROM runs WHERE starts_with({NAME}, %(prefix)s) ORDER BY scheduled_for, id
"""

ATTEMPTS = f"""
SELECT attempts.run_id::text AS run, attempts.attempt, attempts.worker, attempts.started_at, attempts.finished_at,
       attempts.outcome
FROM attempts JOIN runs ON runs.id = attempts.run_id AND runs.scheduled_for = attempts.scheduled_for
WHERE starts_with({NAME}, %(prefix)s) ORDER BY attempts.attempt
"""

SYNCED = "SELECT count(*) FROM tasks WHERE name = ANY(%(names)s) AND synced_version = version"

ENDED = frozenset({"succeeded", "failed", "cancelled", "skipped"})


@dataclass(frozen=True, kw_only=True)
class Attempt:
    """A past attempt of a run."""

    attempt: int
    worker: str | None
    started_at: datetime | None
    finished_at: datetime
    outcome: str


@dataclass(frozen=True, kw_only=True)
class Row:
    """A recorded run."""

    run: str
    task: str
    slot: datetime
    target: str = ""
    trigger: str = "schedule"
    state: str = "succeeded"
    reason: str | None = None
    missed: int = 0
    attempt: int = 1
    fired_at: datetime | None = None
    published_at: datetime | None = None
    started_at: datetime | None = None
    attempt_started_at: datetime | None = None
    finished_at: datetime | None = None
    attempts: tuple[Attempt, ...] = ()
    shard: int = 0
    """The database in which it was found."""

    def __str__(self) -> str:
        """Name the run with its recorded times, which show where it has waited."""
        times = {"sent": self.published_at, "claimed": self.attempt_started_at, "ended": self.finished_at}
        parts = [f"run {self.run}", self.target, f"attempt {self.attempt}"]
        parts += [f"{name} {at.astimezone(UTC):%H:%M:%S.%f}" for name, at in times.items() if at]
        return ", ".join(filter(None, parts))

    @property
    def claims(self) -> int:
        """Return the number of claimed attempts: the past ones, and the current one if a worker has claimed it.

        A run that waits for its next attempt still shows the last one, which is also among the past ones.
        """
        numbers = {past.attempt for past in self.attempts}
        # a batch records its starts later, and an app's report of a start may arrive after that of its success
        if self.attempt_started_at is not None or self.state in {"running", "succeeded"}:
            numbers.add(self.attempt)
        return len(numbers)


def read(database_url: str, prefix: str) -> list[Row]:
    """Return the runs of the tasks whose names begin with `prefix`, the oldest slot first.

    Takes a URL in the format of DATABASE_URL. Raise psycopg.OperationalError if the database is unavailable.
    """
    url = database_url.replace("postgresql+psycopg://", "postgresql://", 1)
    with psycopg.connect(url, row_factory=dict_row, connect_timeout=5) as connection:
        # one snapshot, because attempts may be added between the two queries
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        runs = connection.execute(RUNS, {"prefix": prefix}).fetchall()
        past: dict[str, list[Attempt]] = defaultdict(list)
        for fields in connection.execute(ATTEMPTS, {"prefix": prefix}):
            past[fields.pop("run")].append(Attempt(**fields))
    return [_row(fields, past) for fields in runs]


def read_shards(database_urls: Sequence[str], prefix: str) -> list[Row]:
    """Return the runs of all shards, like `read`. Each database is read by itself, without the product's views."""
    rows = [replace(row, shard=shard) for shard, url in enumerate(database_urls) for row in read(url, prefix)]
    return sorted(rows, key=lambda row: row.slot)


def count_synced(database_url: str, names: Sequence[str]) -> int:
    """Count the named tasks whose current version a beat has written to Redis."""
    url = database_url.replace("postgresql+psycopg://", "postgresql://", 1)
    with psycopg.connect(url, connect_timeout=5) as connection:
        row = connection.execute(SYNCED, {"names": list(names)}).fetchone()
    return int(row[0]) if row else 0


def _row(fields: dict[str, Any], past: dict[str, list[Attempt]]) -> Row:
    return Row(**fields, attempts=tuple(past.get(fields["run"], ())))
