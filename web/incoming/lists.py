"""Limit the time for lists with arbitrary filters. Most take milliseconds, but a few would read a whole table."""

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypeVar

from app import db, errors
from web.access import auth

Result = TypeVar("Result")

FIRST_LIMIT = 0.2
"""Seconds that a list may take at first. If it takes longer, it is heavy."""

HEAVY_LIMIT = 1.0
"""Seconds that a heavy list may take."""

MAX_HEAVY_LISTS = 2
"""Heavy lists that a process reads at once for one key. It has 16 threads, and the others must stay free."""

RUNS = "Narrow the list with task_id, or with since and until."
PERIOD = "Narrow the list with since and until."
TASKS = "Narrow the list with target or label."
ENTRIES = "Narrow the list with subject_id or actor."

_lock = threading.Lock()
_reading: Counter[str] = Counter()
"""Number of heavy lists in progress, by key."""


def read(query: Callable[..., Result], filters: Mapping[str, Any], advice: str, *, fresh: bool = False) -> Result:
    """Run a query with these filters, on the primary if the result must be `fresh`.

    Raise TimedOut with advice if the list takes too long, and RateLimited if the key has too many heavy lists in
    progress.
    """
    try:
        return _read(query, filters, db.TimeLimit(seconds=FIRST_LIMIT, advice=advice), fresh=fresh)
    except errors.TimedOut:
        actor = auth.actor()
        with _reserve_slot(actor.id if actor else "", advice):
            return _read(query, filters, db.TimeLimit(seconds=HEAVY_LIMIT, advice=advice), fresh=fresh)


def _read(query: Callable[..., Result], filters: Mapping[str, Any], limit: db.TimeLimit, *, fresh: bool) -> Result:
    with auth.transaction() if fresh else auth.reading() as session:
        db.set_time_limit(session, limit)
        return query(session, **filters)


@contextmanager
def _reserve_slot(key: str, advice: str) -> Iterator[None]:
    """Reserve one of the key's places for heavy lists."""
    with _lock:
        if _reading[key] >= MAX_HEAVY_LISTS:
            raise errors.RateLimited(f"This key already reads {MAX_HEAVY_LISTS} large lists. {advice}")
        _reading[key] += 1
    try:
        yield
    finally:
        with _lock:
            _reading[key] -= 1
            if not _reading[key]:
                del _reading[key]
