"""Makes PostgreSQL drop the connections and locks of a dead machine. By default, it would keep them for two hours."""

from contextlib import suppress
from typing import Any

import psycopg

PROBES = {"tcp_keepalives_idle": "10", "tcp_keepalives_interval": "5", "tcp_keepalives_count": "4"}
"""End an idle connection after 30 s. The client's kernel answers the probes, even if its process is busy."""

SEND_TIMEOUT = {"tcp_user_timeout": "30000"}
"""Ends a connection whose last answer is not acknowledged, because the kernel sends no probes then."""


def enable(connection: psycopg.Connection[Any], *, may_read_slowly: bool) -> None:
    """Change the session of a direct connection in autocommit mode. PostgreSQL ignores this for a Unix socket.

    Set `may_read_slowly` if the client may pause within a long answer, because Linux counts that as a timeout too.
    """
    wanted = PROBES if may_read_slowly else PROBES | SEND_TIMEOUT
    with suppress(psycopg.errors.InsufficientPrivilege):  # a hardened server may hide `pg_settings`
        connection.execute(_SET_UNLESS_CHOSEN, [list(wanted), list(wanted.values())])


# Values of the URL, the role or the database stay. Those for the whole server are usually a provider's defaults.
_SET_UNLESS_CHOSEN = """
    SELECT set_config(name, value, false)
    FROM unnest(CAST(%s AS text[]), CAST(%s AS text[])) AS wanted (name, value) JOIN pg_settings USING (name)
    WHERE source NOT IN ('client', 'user', 'database', 'database user')
"""
