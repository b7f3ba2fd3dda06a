"""Asks the entries whose own code decides when they are due."""

import logging
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from celery.utils.time import maybe_make_aware

from punctual.celery.scheduler.reading.readers import Found, Reader
from punctual.types import Json

RETRY_INTERVAL = 5.0
"""Seconds after which an entry is asked again if it has named no time."""

log = logging.getLogger(__name__)


class Due(NamedTuple):
    at: datetime
    previous: datetime | None
    """The last run that Punctual had when the entry was asked."""


class Asker:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.ask_at: dict[str, float] = {}
        self.due: dict[str, Due] = {}
        """The answers that Punctual has not confirmed. They are kept, because an `is_due` may agree only once."""
        self.problems: dict[str, str] = {}
        self.is_suspended = False
        """Whether a fallback asks the entries instead."""

    def watch(self, key: str, *, is_asked: bool) -> None:
        self.problems.pop(key, None)
        if is_asked:
            self.ask_at[key] = 0.0
        else:
            self.ask_at.pop(key, None)
            self.due.pop(key, None)

    def begin(self, states: Mapping[str, Json]) -> None:
        """Drop the answers for which a run has started meanwhile, in this process or another."""
        self.ask_at = dict.fromkeys(self.ask_at, 0.0)
        for key, due in list(self.due.items()):
            if key not in states or _last_run(states[key]) != due.previous:
                del self.due[key]

    def ask(self, states: Mapping[str, Json], limit: int) -> None:
        if self.is_suspended:
            return
        now = time.monotonic()
        keys = [key for key, at in self.ask_at.items() if at <= now and key in states and key not in self.due]
        for found in self.reader.load(keys[:limit]) if keys else ():
            self.ask_at[found.key] = now + RETRY_INTERVAL
            if found.entry is None or not found.is_enabled:
                continue
            try:
                self._ask_one(found, _last_run(states[found.key]))
                self.problems.pop(found.key, None)
            except Exception as exc:  # the app's own code
                if found.key not in self.problems:
                    log.exception("cannot ask whether %s is due, retrying", found.name)
                self.problems[found.key] = f"its is_due raises {type(exc).__name__}"

    def _ask_one(self, found: Found, previous: datetime | None) -> None:
        entry = found.entry
        if previous and (not entry.last_run_at or maybe_make_aware(entry.last_run_at) < previous):
            entry.last_run_at = previous.astimezone(self.reader.app.timezone)
        is_due, wait = self.reader.scheduler.is_due(entry)
        if is_due:
            now = self.reader.app.now().astimezone(UTC)
            self.due[found.key] = Due(now.replace(microsecond=now.microsecond // 1000 * 1000), previous)  # as the API
        if isinstance(wait, int | float):
            self.ask_at[found.key] = time.monotonic() + wait


def _last_run(state: Json) -> datetime | None:
    return datetime.fromisoformat(state["last_run_at"]) if state["last_run_at"] else None
