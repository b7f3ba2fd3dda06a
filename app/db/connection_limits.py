"""PostgreSQL's connection limits for the server, the database and its users, and how much of each is in use."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

SMALLEST = 20
"""The lowest limit under which one web, beat and worker are known to start all runs on time."""

REMEDY = f"Raise the limit, or run fewer processes. One web, beat and worker need up to {SMALLEST} connections."

REFUSALS = (
    "too many connections for",
    "too many clients",
    "remaining connection slots",
    "no more connections allowed",  # PgBouncer
)
"""Parts of the messages for a reached limit. libpq reports no error code for a failed connection."""


class Limit(NamedTuple):
    name: str
    connections: int
    free: int
    is_own: bool
    """Whether it applies to the asking connection. Otherwise it belongs to the user of another process of Punctual."""
    is_shared: bool
    """Whether it applies to all connected processes of Punctual."""

    @property
    def is_reached(self) -> bool:
        return self.free <= 0

    @property
    def text(self) -> str:
        if self.is_reached:
            return f"All {self.connections} connections to PostgreSQL are in use ({self.name})."
        return f"PostgreSQL allows only {self.connections} connections ({self.name})."


def is_refusal(exc: Exception) -> bool:
    return describe_refusal(exc) is not None


def describe_refusal(exc: Exception) -> str | None:
    """Return a sentence with the server's own words if a limit has caused this error."""
    for line in str(exc).splitlines():
        if any(words in line for words in REFUSALS):
            return f"PostgreSQL's connection limit is reached: {line.rpartition('FATAL:')[2].strip()}."
    return None


def read(execute: Callable[[str], Iterable[Any]]) -> list[Limit]:
    """Return the limits. Behind a pooler there are none, because its clients share its connections."""
    return [Limit(*row) for row in execute(_LIMITS)]


def find_too_low(execute: Callable[[str], Iterable[Any]]) -> Limit | None:
    """Return a limit that is reached, or that is below the needs of the smallest installation."""
    too_low = [each for each in read(execute) if each.is_reached or (each.is_shared and each.connections < SMALLEST)]
    return min(too_low, key=lambda each: each.free, default=None)


# Every user can see these columns of all connections. A superuser is subject only to `max_connections`.
_LIMITS = """
    WITH clients AS (
        SELECT datname, usename, datname = current_database() AND application_name = 'punctual' AS is_ours
        FROM pg_stat_activity WHERE datname IS NOT NULL AND usename IS NOT NULL
    ), users AS (
        SELECT DISTINCT usename FROM clients WHERE is_ours
    ), limits (name, connections, taken, is_own, is_shared) AS (
        SELECT 'max_connections', CAST(current_setting('max_connections') AS integer),
            count(*) + CASE WHEN current_setting('is_superuser') = 'on' THEN 0 ELSE
                CAST(current_setting('superuser_reserved_connections') AS integer)
                + CAST(coalesce(current_setting('reserved_connections', true), '0') AS integer)
            END,
            true, true
        FROM clients
        UNION ALL
        SELECT concat('the CONNECTION LIMIT of database ', datname), datconnlimit,
            (SELECT count(*) FROM clients WHERE datname = current_database()), true, true
        FROM pg_database WHERE datname = current_database() AND current_setting('is_superuser') = 'off'
        UNION ALL
        SELECT concat('the CONNECTION LIMIT of user ', rolname), rolconnlimit,
            (SELECT count(*) FROM clients WHERE usename = rolname), rolname = session_user,
            (SELECT count(*) FROM users) = 1
        FROM pg_roles WHERE rolname IN (TABLE users) AND NOT rolsuper
    )
    SELECT name, connections, connections - taken, is_own, is_shared FROM limits
    WHERE connections >= 0 AND current_setting('application_name') = 'punctual'
"""
