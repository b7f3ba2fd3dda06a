"""Finds the tasks whose target the worker of a starting server no longer offers, usually because a setting is gone."""

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Self

from app import messages, settings
from app.monitoring import nodes
from app.settings import Settings
from deploy.local.databases import database

MAX_WARNINGS = 10

_HAS_WORKER = "SELECT FROM targets WHERE name = 'debug.echo' AND last_seen_at >= %s"
_UNOFFERED = """
    SELECT target, count(*), min(name) FROM tasks
    WHERE state = 'active' AND NOT starts_with(target, %s)
        AND target NOT IN (SELECT name FROM targets WHERE last_seen_at >= %s)
    GROUP BY target ORDER BY count(*) DESC, target
"""


@dataclass(frozen=True)
class Check:
    """Compares the tasks with the targets that were announced since a moment. It never stops a start."""

    config: Settings
    since: datetime
    has_broken_modules: bool = False

    @classmethod
    def begin(cls, config: Settings, *, is_shared: bool, has_broken_modules: bool = False) -> Self | None:
        """Call this before the worker starts. `is_shared`: other machines may have workers for this database."""
        rows = _query(config, "SELECT now()")
        if not rows:
            return None
        [(now,)] = rows
        return cls(config, now - nodes.TARGET_TTL if is_shared else now, has_broken_modules)

    def has_worker(self) -> bool:
        """Return whether a worker has announced its targets. Those of the previous start look available for a while."""
        return _query(self.config, _HAS_WORKER, self.since) != []

    def warnings(self) -> list[str]:
        rows = _query(self.config, _UNOFFERED, messages.SYSTEM_PREFIX, self.since) or []
        found = [
            _warning(*row, has_broken_modules=self.has_broken_modules)
            for row in rows
            if not self.config.external_queue(row[0])
        ]
        if len(found) > MAX_WARNINGS:
            found[MAX_WARNINGS:] = [
                f"{len(found) - MAX_WARNINGS} more targets are gone. `punctual targets` lists them."
            ]
        return found


def _warning(target: str, count: int, name: str | None, *, has_broken_modules: bool) -> str:
    tasks = "1 active task calls" if count == 1 else f"{count} active tasks call"
    example = f", such as {json.dumps(name, ensure_ascii=False)}" if name else ""
    problem = f"{tasks} {target}{example}, but no worker offers that target."
    if has_broken_modules and target != "shell.run":
        return f"{problem} It may be in a module that cannot be imported. Correct that, and run `punctual reload`."
    if target == "shell.run":
        remedy = settings.config_command("PUNCTUAL_SHELL=on")
    else:
        remedy = (
            f"{settings.config_command('PUNCTUAL_TASK_MODULES=MODULE')} (for another app: PUNCTUAL_EXTERNAL_TARGETS)"
        )
    return f"{problem} Run {remedy}, then `punctual reload`."


def _query(config: Settings, query: str, *parameters: object) -> list[Any] | None:
    return database.query(config.DATABASE_URL, query, *parameters)
