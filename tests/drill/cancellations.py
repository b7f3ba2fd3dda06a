"""Reads cancelled statements from PostgreSQL's log. Neither `pg_stat_statements` nor `auto_explain` shows them."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

ENTRY = re.compile(r"^\S+ \S+ \S+ \[(\d+)\] (ERROR|STATEMENT):  (.*(?:\n\t.*)*)", re.MULTILINE)

CANCELLED = "canceling statement due to "

MAX_LENGTH = 300
"""Characters of a statement that are kept."""


class Log:
    """The logs of some servers, from the creation of this object on."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._sizes = {path: path.stat().st_size for path in paths}

    def statements(self) -> list[str]:
        """Return the reason and the beginning of each cancelled statement."""
        found = []
        for path, size in self._sizes.items():
            found += _find(path.read_bytes()[size:].decode(errors="replace"))
        return found


def lines(statements: Sequence[str]) -> list[str]:
    """Return one line for each distinct statement."""
    return [f"{count} cancelled by {text}" for text, count in Counter(statements).most_common()]


def _find(log: str) -> list[str]:
    found = []
    reasons = {}
    for pid, kind, text in ENTRY.findall(log):
        if text.startswith(CANCELLED):
            reasons[pid] = text.removeprefix(CANCELLED)
        elif kind == "STATEMENT" and pid in reasons:
            statement = " ".join(text.split())
            found.append(f"{reasons.pop(pid)}: {statement[:MAX_LENGTH]}")
    return found
