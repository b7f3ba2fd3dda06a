"""Counts the pages of tables and indexes that a connection reads."""

from sqlalchemy import text

_FETCHED = text("""
    SELECT coalesce(sum(pg_stat_get_xact_blocks_fetched(oid)), 0) FROM pg_class
    WHERE relnamespace = current_schema()::regnamespace AND relname LIKE :prefix || '%'
""")


def buffers_read(session, prefix=""):
    """Return a counter for the relations with this prefix. Only differences within one transaction mean something."""
    return int(session.scalar(_FETCHED, {"prefix": prefix}))
