"""Counts the buffers of each statement that this process executes, on any connection.

`auto_explain` sends each executed plan as a notice. Unlike `pg_stat_statements`, it needs no restart of the server. The
statements of triggers and functions are included. Planning is not.
"""

import re
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

import psycopg

from support.shards import connect, forget_connections

SETTINGS = {
    "session_preload_libraries": "auto_explain",
    "auto_explain.log_min_duration": "0",
    "auto_explain.log_level": "notice",
    "auto_explain.log_analyze": "on",
    "auto_explain.log_buffers": "on",
    "auto_explain.log_timing": "off",
    "auto_explain.log_nested_statements": "on",
}

FLOOR = 100
"""Buffers by which a cost may exceed the double. A larger index has one more level, which each lookup reads."""

STATEMENT_FLOOR = 1_000
"""The same for one statement, so that a costly case cannot hide a scan. Below it, a fuller page explains the growth."""

EXPLAINED = re.compile(r"Query Text: (?P<statement>.*?)\n(?P<plan>[A-Z][^\n]*  \(cost=.*)", re.DOTALL)
BUFFERS = re.compile(r"Buffers: shared(?: hit=(\d+))?(?: read=(\d+))?")
WRITE = re.compile(r"\b(Insert|Update|Delete) on ")
VALUES = re.compile(r"(?:(?:\$\d+(?:::\w+)?|\b\d+\b|'[^']*')(?:, )?)+")

MAX_LINES, MAX_LINE_LENGTH = 40, 200


class Execution(NamedTuple):
    buffers: int = 0
    text: str = ""
    """The statement and its plan."""


@dataclass
class Cost:
    """The costliest call of a case, and the costliest execution of each of its statements."""

    buffers: int = 0
    statements: dict[str, Execution] = field(default_factory=dict)


@dataclass
class Call:
    cost: Cost
    buffers: int = 0
    has_written: bool = False


class Meter:
    def __init__(self, monkeypatch):
        self.costs = defaultdict(Cost)
        self.calls = []
        open_connection = psycopg.Connection.connect.__func__

        def open_watched(kind, *args, **options):
            connection = open_connection(kind, *args, **options)
            connection.add_notice_handler(self._note)
            return connection

        monkeypatch.setattr(psycopg.Connection, "connect", classmethod(open_watched))
        monkeypatch.setattr(psycopg, "connect", psycopg.Connection.connect)

    def watch(self, urls):
        """Let the later connections to these databases send their plans."""
        for url in urls:
            with connect(url) as connection:
                for name, value in SETTINGS.items():
                    connection.execute(f"ALTER DATABASE \"{connection.info.dbname}\" SET {name} = '{value}'")
        forget_connections()

    def take(self):
        """Return the cost of each case so far, and begin again."""
        costs, self.costs = self.costs, defaultdict(Cost)
        return dict(costs)

    @contextmanager
    def case(self, name):
        """Count the statements of the block as one call of a case. Those of an inner block count only for that."""
        call = Call(self.costs[name])
        self.calls.append(call)
        try:
            yield call
        finally:
            self.calls.pop()
            call.cost.buffers = max(call.cost.buffers, call.buffers)

    def count(self, name, owner, method):
        """Count each later call of an object's method as a case."""
        setattr(owner, method, self.case(name)(getattr(owner, method)))

    def _note(self, notice):
        text = notice.message_primary
        if not self.calls or not (explained := EXPLAINED.search(text)):
            return
        call, plan = self.calls[-1], explained["plan"]
        buffers = count_buffers(plan)
        call.buffers += buffers
        call.has_written |= bool(WRITE.search(plan))
        key = VALUES.sub("?", " ".join(explained["statement"].split()))
        if buffers >= call.cost.statements.get(key, Execution()).buffers:
            call.cost.statements[key] = Execution(buffers, explained[0])


def count_buffers(plan):
    # not just the first node, because it excludes a CTE that writes and is never read
    return max((int(hit or 0) + int(read or 0) for hit, read in BUFFERS.findall(plan)), default=0)


def has_grown(small, large, floor=FLOOR):
    return large > 2 * small + floor


def describe_growth(small, large):
    """Return how a case or one of its statements has more than doubled, or None."""
    # A statement that only the large database executes replaces an unknown one, so only the sum can judge it.
    pairs = [(small.statements[key], each) for key, each in large.statements.items() if key in small.statements]
    is_larger = has_grown(small.buffers, large.buffers)
    floor = FLOOR if is_larger else STATEMENT_FLOOR
    grown = [(before, after) for before, after in pairs if has_grown(before.buffers, after.buffers, floor)]
    if not grown and not is_larger:
        return None
    lines = [f"{small.buffers:,} buffers, then {large.buffers:,}"]
    for before, after in grown:
        lines.append(f"  a statement with {before.buffers:,}, then {after.buffers:,}: {shorten(after.text)}")
    if not grown:
        lines.append(f"  its costliest statement: {shorten(max(large.statements.values()).text)}")
    return "\n".join(lines)


def shorten(text):
    statement, plan = EXPLAINED.search(text).groups()
    end_of_statement = " ".join(statement.split())[-5 * MAX_LINE_LENGTH :]
    start_of_plan = [line[:MAX_LINE_LENGTH] for line in plan.splitlines()[:MAX_LINES]]
    return "\n    ".join([end_of_statement, *start_of_plan])
